"""SWIM failure detector with the Lifeguard extensions."""

__version__ = "0.6.0"
