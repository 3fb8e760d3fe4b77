"""The commands under "Operate" in `mpreg --help`."""
