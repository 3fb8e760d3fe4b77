"""Interfaces: a class whose methods are services. `server.py` and `stubs.py` use only the public calls."""
