"""Event-loop tools of clients and nodes: handler tasks, timers, background tasks, and the thread of the sync client."""
