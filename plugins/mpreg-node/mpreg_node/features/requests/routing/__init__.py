"""Where a call may go: candidates, policies, the next hop, shortcuts, and the wait for a route."""
