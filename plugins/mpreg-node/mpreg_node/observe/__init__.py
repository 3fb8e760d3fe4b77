"""OpenTelemetry traces of a node."""
