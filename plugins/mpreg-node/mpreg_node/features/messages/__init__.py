"""Publish/subscribe: interest propagation, fan-out, queue groups, and store and forward for at-least-once delivery."""
