"""Keeps gossip from fetching the keys that a pool's engine is fetching. Else a newcomer gets each decision twice."""

from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.pool_stack import PoolStack

STALLED_NS = 10 * NS_PER_S
"""Gossip no longer waits for an engine that has made no progress for this long."""


class EngineProgress:
    """Watches the optional `catch_up` of a pool's engine, at most once in a step."""

    def __init__(self, stack: PoolStack) -> None:
        self._stack = stack
        self._done: int | None = None
        self._looked_ns = self._moved_ns = 0

    def is_catching_up(self) -> bool:
        """True if the engine lacks decisions, and is getting them."""
        now_ns, engine = self._stack.state.now_ns, self._stack.consensus
        if now_ns != self._looked_ns:
            progress = None if engine.stopped else getattr(engine.machine, "catch_up", lambda: None)()
            done, self._looked_ns = None if progress is None else progress.done, now_ns
            if done != self._done:
                self._done, self._moved_ns = done, now_ns
        return self._done is not None and now_ns - self._moved_ns < STALLED_NS
