"""Connections to instances: sockets with back-pressure, dialing, tunnels through the hubs, and their pool."""
