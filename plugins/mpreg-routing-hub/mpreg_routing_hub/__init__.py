"""Sends requests along the tree of hubs."""

__version__ = "0.2.0"
