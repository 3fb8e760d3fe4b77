"""Locks, leader election, semaphores and barriers. All are leases on linearizable keys."""
