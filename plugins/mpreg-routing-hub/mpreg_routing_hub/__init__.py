"""Sends requests along the tree of hubs."""

__version__ = "0.6.0"
