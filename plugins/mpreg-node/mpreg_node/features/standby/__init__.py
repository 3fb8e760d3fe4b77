"""Standby hubs: failover of a pool's leadership when its hub is gone."""
