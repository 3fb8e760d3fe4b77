"""The commands under "State and consensus" in `mpreg --help`."""
