"""Node configuration: loading, layering, validation, and the resolution of each pool's strategies."""
