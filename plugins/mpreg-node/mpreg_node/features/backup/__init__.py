"""Backup and restore of a pool's state, and recovery of a pool that has lost its quorum."""
