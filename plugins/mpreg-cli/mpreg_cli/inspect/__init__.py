"""The commands under "Inspect" in `mpreg --help`."""
