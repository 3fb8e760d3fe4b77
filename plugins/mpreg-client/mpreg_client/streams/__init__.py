"""Streams of typed items, from a handler with `yield` to a caller that iterates."""
