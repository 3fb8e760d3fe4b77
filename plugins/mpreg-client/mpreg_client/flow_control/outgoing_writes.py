"""Bounds the bytes of the writes that a client or node sends to its hub, because renewals take the same connection."""

import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Hashable

import anyio
import msgspec

from mpreg_client.flow_control.byte_window import NO_WINDOW, RESERVE_DIVISOR, SMALL_BYTES, ByteWindow
from mpreg_core.api.messages import Json
from mpreg_core.errors import UnavailableError
from mpreg_core.limits import OUTBOX_BYTES_MAX, PROPOSED_BYTES_MIN

BUFFERED_BYTES = OUTBOX_BYTES_MAX - PROPOSED_BYTES_MIN
"""Open bytes after which one more write still fits into a client's send buffer."""

BYTES_PER_S = 850_000
"""Open bytes for each second that a renewal may take. At 100 Mbit/s, they and their responses take 0.14 s."""


class OutgoingWrites:
    """The writes of one `sender`. Each destination has its own window.

    So the writes for a pool that has lost its quorum hold up no others.
    """

    def __init__(self, sender: str, check_loop: Callable[[], None] = lambda: None) -> None:
        self._sender, self._check_loop = sender, check_loop
        self._windows = defaultdict[Hashable, ByteWindow[object]](lambda: ByteWindow(self._bytes_min))
        self._turns: dict[object, anyio.Event] = {}  # of the writes that wait

    def _bytes_min(self) -> float:
        return 0

    def send[T](
        self,
        destination: Hashable,
        key: Hashable,
        value: Json,
        timeout_s: float,
        write: Callable[[float], Awaitable[T]],
    ) -> Awaitable[T]:
        """Call `write` in its turn, with the time that it has left. Raises `UnavailableError` if that is too late."""
        try:
            size = len(msgspec.json.encode(value))
        except TypeError, ValueError, OverflowError, RecursionError:  # `write` says what is wrong with it
            size = 0
        if self._turns:
            for window in self._windows.values():
                if window.has_waiting(key):
                    return self._send_in_turn(window, key, size, timeout_s, write)
        if size <= SMALL_BYTES:
            return write(timeout_s)
        return self._send_in_turn(self._windows[destination], key, size, timeout_s, write)

    async def _send_in_turn[T](
        self,
        window: ByteWindow[object],
        key: Hashable,
        size: int,
        timeout_s: float,
        write: Callable[[float], Awaitable[T]],
    ) -> T:
        self._check_loop()  # other writes would wait for this one
        ticket = object()
        try:
            if not window.enter(time.monotonic_ns(), ticket, key, size):
                timeout_s = await self._wait(ticket, timeout_s)
                window.admit_first(time.monotonic_ns())  # only now, so that no later write of the key passes this task
                self._wake_first(window)
            return await write(timeout_s)
        finally:
            window.leave(time.monotonic_ns(), ticket)
            self._wake_first(window)

    async def _wait(self, ticket: object, timeout_s: float) -> float:
        """Wait for a write's turn, and return the time that it has left."""
        turn = self._turns[ticket] = anyio.Event()
        begun = anyio.current_time()
        try:
            with anyio.move_on_after(timeout_s - timeout_s / RESERVE_DIVISOR):
                await turn.wait()
        finally:
            del self._turns[ticket]
        left_s = timeout_s - (anyio.current_time() - begun)
        if not turn.is_set() or left_s <= 0:
            raise UnavailableError(NO_WINDOW, where=self._sender)
        return left_s

    def _wake_first(self, window: ByteWindow[object]) -> None:
        if self._turns and (first := window.first) is not None:
            self._turns[first].set()


class ClientWrites(OutgoingWrites):
    """The writes of a client, which delay only its own renewals. So its windows are as large as its leases allow.

    A smaller window would make an import take more syncs, and fail on a slow disk.
    """

    def __init__(self, sender: str, check_loop: Callable[[], None] = lambda: None) -> None:
        super().__init__(sender, check_loop)
        self._renewal_s = self._leased_until = 0.0  # of the shortest lease

    def on_lease(self, renewal_s: float) -> None:
        """Note that a lease was granted or renewed, whose renewals have this timeout. It ends within twice that."""
        now = time.monotonic()
        if renewal_s <= self._renewal_s or now >= self._leased_until:
            self._renewal_s, self._leased_until = renewal_s, now + 2 * renewal_s

    def _bytes_min(self) -> float:
        has_lease = time.monotonic() < self._leased_until
        return min(BUFFERED_BYTES, self._renewal_s * BYTES_PER_S) if has_lease else BUFFERED_BYTES
