"""A client's connections: to its hub, with failover, and to the hubs of its shortcuts."""
