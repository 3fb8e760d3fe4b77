"""The commands under "Run" in `mpreg --help`. They work without any plugin."""
