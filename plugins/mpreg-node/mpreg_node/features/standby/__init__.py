"""Standby hubs: who leads a pool when its hub is gone."""
