"""Replicated state: gossip of CRDTs, linearizable keys through consensus, leases, compaction and clock sync."""
