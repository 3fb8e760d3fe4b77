"""The API for proxies that make each attempt themselves."""
