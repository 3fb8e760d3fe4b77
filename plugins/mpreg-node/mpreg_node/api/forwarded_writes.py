"""Bounds the bytes of the writes that a node forwards up the tree, because renewals take the same connection."""

from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import anyio

from mpreg_core.api.messages import Json
from mpreg_core.errors import UnavailableError
from mpreg_core.ids import NodeId, PoolTier
from mpreg_node.crdt.value import encode_value
from mpreg_node.features.state.byte_window import ByteWindow
from mpreg_node.features.state.decisions import NO_WINDOW, RESERVE_DIVISOR
from mpreg_node.runtime import clock


class ForwardedWrites:
    """One `ByteWindow` for each tier above the node."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._windows = defaultdict[PoolTier, ByteWindow[anyio.Event]](ByteWindow)

    @asynccontextmanager
    async def turn(self, tier: PoolTier, key: str, value: Json, timeout_s: float) -> AsyncIterator[float]:
        """Wait until a write may be sent, and yield the time that it has left. Raises `UnavailableError`."""
        window, turn = self._windows[tier], anyio.Event()
        try:
            if not window.enter(clock.now_ns(), turn, str(key), len(encode_value(value))):
                begun = anyio.current_time()
                with anyio.move_on_after(timeout_s - timeout_s / RESERVE_DIVISOR):
                    await turn.wait()
                timeout_s -= anyio.current_time() - begun
                if not turn.is_set() or timeout_s <= 0:
                    raise UnavailableError(NO_WINDOW, where=self._node)
                window.admit_first(clock.now_ns())  # only now, so that no later write of the key passes this task
                _wake_first(window)
            yield timeout_s
        finally:
            window.leave(clock.now_ns(), turn)
            _wake_first(window)


def _wake_first(window: ByteWindow[anyio.Event]) -> None:
    if (first := window.first) is not None:
        first.set()
