"""Observability of a node: health checks and OpenTelemetry traces. Nothing here serves HTTP."""
