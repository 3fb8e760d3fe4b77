"""Whether a call starts, waits or is refused: the scheduler, the limits of backends, and the queue of a service."""
