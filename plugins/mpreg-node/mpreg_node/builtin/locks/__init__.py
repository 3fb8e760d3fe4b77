"""The plugin `locks`: the entry point and the async API of `features/locks`."""
