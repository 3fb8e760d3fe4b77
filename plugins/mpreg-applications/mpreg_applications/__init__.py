"""Calls the applications that registered with a hub: posts requests to them over HTTP, and runs their health checks."""

__version__ = "0.6.0"
