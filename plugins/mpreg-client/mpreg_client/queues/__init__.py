"""Durable job queues, for producers and workers."""
