"""Replicated state: keys, how versions merge, leases, and what is decided."""
