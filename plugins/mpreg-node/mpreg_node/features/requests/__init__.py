"""Requests: how a request finds a handler, and how its answer comes back."""
