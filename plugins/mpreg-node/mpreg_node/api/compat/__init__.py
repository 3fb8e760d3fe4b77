"""The API of 0.2.0 to 0.4.0 for proxies that make each attempt themselves. It stays supported."""
