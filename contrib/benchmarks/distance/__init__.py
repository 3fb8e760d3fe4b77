"""mpreg and its peers across a long, thin link.

`systems.py` starts the servers, `programs.py` has what runs in a region, and `rows.py` has the measurements.
"""
