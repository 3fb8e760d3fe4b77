"""The commands under "Services and messages" in `mpreg --help`."""
