"""What a node shows of itself: log lines, health and traces. Nothing here serves HTTP."""
