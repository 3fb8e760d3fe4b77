"""Failover between hubs: a standby takes over, a draining hub hands its registrations off, and nodes fail back."""
