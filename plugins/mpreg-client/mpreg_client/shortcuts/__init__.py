"""Shortcuts: steady traffic skips the hubs between its caller and the hub of its instances.

These modules are pure, and hubs use them too. `connection/shortcut_links.py` has the client's connections.
"""
