"""The consumers of a node's events: its log, its ring buffer, and the listeners in this process."""
