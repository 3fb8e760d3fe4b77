"""Epidemic gossip: items are pushed on arrival and repaired by anti-entropy, with four kinds of peer selection."""

__version__ = "0.6.0"
