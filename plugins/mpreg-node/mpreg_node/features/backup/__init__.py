"""Copies the state of a pool, brings a pool back to a copy, and recovers a pool without a quorum."""
