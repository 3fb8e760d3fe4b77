"""The plugin `swap`: the entry point and the async API of `features/swap`."""
