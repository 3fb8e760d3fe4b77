"""Handlers of services under way, in a client or in a node."""
