"""Durable job queues with at-least-once delivery, visibility timeouts, deduplication and dead-letter queues."""

__version__ = "0.6.0"
