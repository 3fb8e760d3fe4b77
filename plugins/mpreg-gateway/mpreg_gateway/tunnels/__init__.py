"""Tunnels: a connection to an instance that its hub holds, and that a gateway uses by requests through the hubs.

A tunnel is opened by the name of a registered instance, never by an address. `tunnels.py` has those of a node.
`stream.py` is either end of one, and `calls.py` has their messages.
"""
