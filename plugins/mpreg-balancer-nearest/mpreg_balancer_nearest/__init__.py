"""Sends each request to the nearest instance with a free slot."""

__version__ = "0.6.0"
