"""Metrics for Prometheus, and the figures of the dashboard's charts."""
