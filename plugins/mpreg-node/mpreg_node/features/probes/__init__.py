"""Health of a node: active probes of ports, gossip, consensus engines and the disk, and the health report."""
