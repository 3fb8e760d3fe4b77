"""Sessions of clients: programs that are connected to a node without being members."""
