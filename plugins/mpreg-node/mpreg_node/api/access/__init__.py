"""Authentication of callers, and the grants that each of their operations needs."""
