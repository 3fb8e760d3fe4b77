"""Active health probes of ports, gossip, consensus engines and the disk."""
