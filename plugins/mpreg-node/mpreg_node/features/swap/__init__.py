"""Live swap: replaces a strategy of a pool while the pool serves."""
