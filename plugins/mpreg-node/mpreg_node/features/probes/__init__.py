"""Probes: a node proves its health by a little real work."""
