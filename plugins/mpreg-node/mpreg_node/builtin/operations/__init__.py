"""The plugin `operations`: the entry point and the async API of `features/operations`."""
