"""Decides each question by a vote of the pool, without a leader."""

__version__ = "0.6.0"
