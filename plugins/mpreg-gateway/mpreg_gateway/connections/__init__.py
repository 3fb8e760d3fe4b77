"""Sockets: streams with back-pressure, dialing, and the pool of connections to instances."""
