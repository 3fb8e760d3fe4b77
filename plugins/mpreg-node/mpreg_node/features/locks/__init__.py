"""Distributed locks and leader election: linearizable keys with leases, wait queues and fencing tokens."""
