"""The plugin `backup`: the entry point and the async API of `features/backup`."""
