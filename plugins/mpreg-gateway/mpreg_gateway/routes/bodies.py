"""Reads whole bodies for routes, within a bound for each and one for all.

Bytes count as they arrive, so a client that only announces a large body holds nothing. A caller may hold as many as it
leaves free. Small bodies do not count, because the limit of connections bounds them. So they pass in any case.
"""

from collections import Counter

import anyio
from anyio.lowlevel import checkpoint

from mpreg_core.units import MIB
from mpreg_gateway.connections.streams import READ_BYTES
from mpreg_gateway.http.exchange import Client, receive_part
from mpreg_gateway.http.http1 import CHUNKED, Body, Head
from mpreg_gateway.http.refusal import RefusalError

BODY_BYTES_MAX, TOTAL_BYTES_MAX = 32 * MIB, 256 * MIB

SILENCE_S_MAX = 30.0
"""A client that has vanished holds its part of the total for no longer."""


class Bodies:
    """The bodies that one port holds, each from its first byte until `release`."""

    def __init__(self, idle_s: float) -> None:
        self._idle_s = min(idle_s, SILENCE_S_MAX)
        self._turn = anyio.Lock()
        self._free = TOTAL_BYTES_MAX
        self._by_caller: Counter[str] = Counter()
        self.held: dict[Client, tuple[str, int]] = {}

    async def read(self, client: Client, head: Head, caller: str) -> bytes:
        """Return a request's body. Raises `RefusalError` and `ClientGoneError`."""
        _check_size(head.length)
        body = Body(client.reader, head.length, as_chunks=False)
        first = body.take()
        if body.is_complete and len(first) <= READ_BYTES:
            return first
        if not first and head.is_modern and (head.header("expect") or "").lower() == "100-continue":
            await client.stream.send(b"HTTP/1.1 100 Continue\r\n\r\n", self._idle_s)
        content = bytearray(first)
        self._hold(client, caller, len(content))
        while not body.is_complete:
            content += await receive_part(body, self._idle_s)
            if head.length == CHUNKED:
                _check_size(len(content))
            self._hold(client, caller, len(content))
        async with self._turn:  # routes take long for large bodies, so other requests run between two of them
            await checkpoint()
        return bytes(content)

    def _hold(self, client: Client, caller: str, size: int) -> None:
        if size <= READ_BYTES:
            return
        self.release(client)
        if self._by_caller[caller] + size > self._free - size:
            own, others = self._by_caller[caller] + size, TOTAL_BYTES_MAX - self._free - self._by_caller[caller]
            why = f"this caller's bodies need {own} bytes, and those of others hold {others} of {TOTAL_BYTES_MAX}"
            raise RefusalError("overloaded", f"{why}; a caller gets half of the rest, so retry later")
        self.held[client] = caller, size
        self._by_caller[caller] += size
        self._free -= size

    def release(self, client: Client) -> None:
        """Note that a client's request has ended."""
        caller, size = self.held.pop(client, ("", 0))
        self._free += size
        self._by_caller[caller] -= size
        if not self._by_caller[caller]:
            del self._by_caller[caller]


def _check_size(size: int) -> None:
    if size > BODY_BYTES_MAX:
        raise RefusalError("too_large", f"expected a body of at most {BODY_BYTES_MAX} bytes, got at least {size}")
