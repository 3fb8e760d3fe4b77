"""The handler slots of one service in a program: a bulkhead.

The node limits the calls that it sends, so a slot is usually free. It is not if a thread still runs after its call has
timed out, if two hubs send calls during a failover, or if the node passes its queue on because the service is
withdrawn.
"""

from math import inf

import anyio

from mpreg_core.limits import CLIENT_CALLS_MAX, REQUESTS_PENDING_MAX


class Slots:
    """A FIFO semaphore whose `limit` can change while slots are taken."""

    def __init__(self) -> None:
        self.limit: float = inf
        self._wait_share = 0.0  # of the time that a call has left
        self._taken, self._waiting_max = 0, CLIENT_CALLS_MAX
        self._waiting: dict[anyio.Event, None] = {}

    def resize(self, concurrency: int, *, is_adaptive: bool = False, default: float = inf) -> None:
        """Set the limit. Without a `concurrency` it is the `default`, at which no call waits.

        At a fixed limit, a call waits for half its time, and keeps the rest for another instance. At an adaptive one,
        which the program did not ask for, it waits until its deadline.
        """
        self.limit = concurrency or default
        self._wait_share = 0.0 if not concurrency else 1.0 if is_adaptive else 0.5
        self._hand_over()

    def drain(self) -> None:
        """Let calls wait until their deadline: the service is withdrawn, and they have no other instance."""
        self._wait_share, self._waiting_max = 1.0, REQUESTS_PENDING_MAX

    def try_acquire(self) -> bool:
        """Take a slot if one is free."""
        if self._taken >= self.limit:
            return False
        self._taken += 1
        return True

    async def wait(self, left_s: float) -> bool:
        """Wait for a slot after `try_acquire` has failed. Return True if it is taken."""
        if not self._wait_share or len(self._waiting) >= self._waiting_max:
            return False
        granted = anyio.Event()
        self._waiting[granted] = None
        try:
            with anyio.move_on_after(left_s * self._wait_share):
                await granted.wait()
        except BaseException:
            if granted.is_set():
                self.release()
            raise
        finally:
            self._waiting.pop(granted, None)
        return granted.is_set()

    def release(self) -> None:
        """Return a slot."""
        self._taken -= 1
        if self._waiting:
            self._hand_over()

    def _hand_over(self) -> None:
        while self._waiting and self.try_acquire():
            granted = next(iter(self._waiting))
            del self._waiting[granted]
            granted.set()
