"""One concurrency limit for several services of an instance. Each service keeps its own queue."""

from mpreg_node.features.requests.capacity.limiter import Limiter, Load


class SharedSlots:
    """Implements `Sharing`. A freed slot goes to the service with the best-ranked waiter. Equal ones take turns."""

    def __init__(self) -> None:
        self.loads: dict[Limiter, Load] = {}  # in the order of their turns
        self._next: Limiter | None = None

    def taken_by_others(self, limiter: Limiter) -> int:
        """Return the calls of the other services, and one more while a slot is being offered to one of them."""
        is_kept = self._next is not None and self._next is not limiter and self._next in self._next.queue.freed
        return is_kept + sum(it.active + it.streaming for it in self.loads.values() if it.limiter is not limiter)

    def has_rivals(self, limiter: Limiter) -> bool:
        """Return True if requests for another service wait for these slots."""
        return any(it.is_wanted for it in self.loads if it is not limiter)

    def on_freed(self) -> None:
        """Offer a slot to the queues."""
        wanted = [it for it, load in self.loads.items() if it.is_wanted and not load.is_gone]
        self._next = min(wanted, key=lambda it: it.queue.best_rank, default=None)
        if self._next is not None:
            self.loads[self._next] = self.loads.pop(self._next)
        for it in wanted:
            it.queue.on_slot(it)


class SharedLimits:
    """The shared limits of a node, by the key of the instance and the number that its program has given them."""

    def __init__(self) -> None:
        self._slots: dict[tuple[str, int], SharedSlots] = {}

    def assign(self, load: Load, key: str, number: int) -> None:
        """Count a backend's calls against a shared limit from now on, or for the `number` 0 against none."""
        slots = self._slots.setdefault((key, number), SharedSlots()) if number else None
        if slots is not (before := load.limiter.sharing):
            if before is not None:
                del before.loads[load.limiter]
            if slots is not None:
                slots.loads[load.limiter] = load
            load.limiter.share(slots)

    def expire(self) -> None:
        """Forget the backends that are gone, once their last calls have ended."""
        for slots in self._slots.values():
            slots.loads = {it.limiter: it for it in slots.loads.values() if it.active or it.streaming or not it.is_gone}
        self._slots = {key: it for key, it in self._slots.items() if it.loads}
