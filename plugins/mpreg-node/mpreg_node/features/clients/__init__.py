"""Clients: programs that are connected to a node and are no members."""
