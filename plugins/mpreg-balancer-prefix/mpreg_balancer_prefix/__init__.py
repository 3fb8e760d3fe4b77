"""Sends each request to the instance with the earliest expected first item, counting what it has cached."""

__version__ = "0.6.0"
