"""The production driver: the real clock, transports, disk and tasks around a `NodeCore`, on any anyio backend."""
