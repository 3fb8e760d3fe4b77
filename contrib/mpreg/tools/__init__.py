"""Tools by the deployment guide's names: `python -m mpreg.tools.network_test`."""
