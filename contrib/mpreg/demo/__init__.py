"""The demo: a whole federation with real sockets in one process, a tour of what it does, and a load that spills."""
