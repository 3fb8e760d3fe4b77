"""Durable storage: the data directory, and a write-ahead log for each journal in it."""
