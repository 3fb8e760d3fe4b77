"""Shortcuts: steady traffic skips the hubs between its caller and the hub of its instances.

`flow.py` and `keepalive.py` are pure, and hubs use them too. `links.py` has the client's connections.
"""
