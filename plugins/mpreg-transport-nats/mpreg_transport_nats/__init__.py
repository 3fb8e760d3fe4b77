"""Carries frames between nodes over NATS servers: each node subscribes to the subjects that its addresses name."""

__version__ = "0.6.0"
