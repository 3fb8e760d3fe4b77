"""`Agenda` of release 0.1.0."""

from collections.abc import Iterator

from mpreg_node.kernel.timers import TimerQueue


class Agenda[Key](TimerQueue[Key]):
    """Deprecated: use `TimerQueue`."""

    def __bool__(self) -> bool:
        return True  # also when empty: it had no length

    def plan(self, key: Key, at_ns: int) -> None:
        self.cancel(key)
        self.set(key, at_ns)

    def drop(self, key: Key) -> None:
        self.cancel(key)

    def due(self, now_ns: int) -> Iterator[Key]:
        return self.pop_due(now_ns)
