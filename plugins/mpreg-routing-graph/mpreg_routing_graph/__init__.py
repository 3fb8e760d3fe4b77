"""Sends requests along the cheapest path over the measured links."""

__version__ = "0.6.0"
