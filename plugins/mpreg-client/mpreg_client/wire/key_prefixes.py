"""The prefixes of the keys that hold mpreg's own locks and policies."""

LOCKS, LEADERS = "mpreg.locks/", "mpreg.leaders/"
"""The name follows."""

SEMAPHORES = "mpreg.semaphores/"
"""The name follows, then a slash, and the number of a permit or the wait queue."""

BARRIERS = "mpreg.barriers/"
"""The name follows, then a slash, and the id of one program or the gate."""

FAILOVER_POLICIES, SERVICE_POLICIES = "mpreg.failover/", "mpreg.policy/"
"""The service follows."""
