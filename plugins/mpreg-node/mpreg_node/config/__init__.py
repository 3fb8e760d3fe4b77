"""Node configuration: loading, layering and validation."""
