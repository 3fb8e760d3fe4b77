"""The client for applications: requests over HTTP, and health checks over HTTP, TCP, gRPC or by a local command."""

import sys
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from math import ceil, inf
from string import punctuation
from urllib.parse import quote

import anyio

from mpreg_applications import checks
from mpreg_applications.http1 import FAILED, Connection, Url
from mpreg_applications.network import ConnectError, Network, reason_of
from mpreg_applications.statuses import status_error
from mpreg_core import (
    REQUEST_BYTES_MAX,
    Call,
    HandlerError,
    HealthCheck,
    OverloadedError,
    PayloadTooLargeError,
    Polled,
    RequestError,
    RequestTimeoutError,
    UnavailableError,
    from_http,
    identity_headers,
    to_http,
)
from mpreg_core.sockets import connections_max

CONNECTIONS_MAX = 1024
"""Requests in flight to one endpoint, if the process may open enough files. More are refused."""

CONNECTIONS_MIN = 4
"""Requests in flight that an endpoint may always have, whatever the others hold."""

IDLE_MAX, IDLE_S = 100, 1.5
"""Idle connections to one endpoint, and their keep-alive time. Common servers close theirs after 2 to 5 s."""

OUTPUT_BYTES_MAX = 4096
_PLAIN = punctuation.replace("%", "")


@dataclass(slots=True)
class Pool:
    """The connections to one endpoint, and its requests in flight."""

    url: Url
    active: int = 0
    idle: deque[tuple[float, Connection]] = field(default_factory=deque)
    """Connections with the time of their expiry, the oldest first."""

    async def take(self) -> Connection | None:
        """Return the idle connection that was used last, if one is still open."""
        await self.expire(anyio.current_time())
        while self.idle:
            _, connection = self.idle.pop()
            if not connection.is_dropped():
                return connection
            await connection.aclose()
        return None

    async def release(self, connection: Connection) -> None:
        """Keep a connection for the next request, or close it."""
        if len(self.idle) < IDLE_MAX and connection.reset():
            self.idle.append((anyio.current_time() + IDLE_S, connection))
        else:
            await connection.aclose()

    async def expire(self, now: float = inf) -> None:
        """Close the idle connections that have expired by `now`."""
        while self.idle and self.idle[0][0] <= now:
            with anyio.CancelScope(shield=True):
                await self.idle.popleft()[1].aclose()


class ApplicationCaller:
    """Implements `Caller`. Requests follow no redirect, and the shell's proxies are not used.

    `networks` are those in which applications may be; see `Network`. Each endpoint has a pool of its own, so a slow
    application blocks neither another one, nor a health check. All pools share half of the files that the process may
    open, and each may take as many as it leaves free.
    """

    def __init__(self, networks: Sequence[str]) -> None:
        self._network = Network(networks)
        self._free = 2 * connections_max(sys.maxsize)
        self._active_max = connections_max(CONNECTIONS_MAX)
        self._pools: dict[str, Pool] = {}
        self._unused: dict[str, float] = {}  # since when a pool has had no request, the oldest first

    async def post(self, call: Call) -> tuple[str, bytes, dict[str, str]]:
        """See `Caller`."""
        await self._close_unused()
        pool = self._pools.get(call.address) or self._pools.setdefault(call.address, Pool(Url(call.address)))
        if pool.active >= min(self._active_max, max(self._free, CONNECTIONS_MIN)):
            raise OverloadedError(f"{call.address} has {pool.active} requests in flight, which is the limit")
        pool.active += 1
        self._free -= 1
        self._unused.pop(call.address, None)
        try:
            return await self._send(pool, call)
        except FAILED as error:
            raise HandlerError(f"{call.address}: {reason_of(error)}") from error
        finally:
            pool.active -= 1
            self._free += 1
            if not pool.active:
                self._unused[call.address] = anyio.current_time()

    async def _send(self, pool: Pool, call: Call) -> tuple[str, bytes, dict[str, str]]:
        """If a reused connection breaks before the response, retry an idempotent request once."""
        if (reused := await pool.take()) is not None:
            try:
                return await _exchange(pool, reused, call)
            except FAILED:
                if reused.status or not call.idempotent:
                    raise
        try:
            return await _exchange(pool, await pool.url.connect(self._network), call)
        except ConnectError as error:
            if reused is not None:
                raise
            raise UnavailableError(f"{call.address} cannot be reached: {error}") from error
        except RequestError as error:
            error.definite = error.definite and reused is None
            raise

    async def _close_unused(self) -> None:
        """Close idle pools. A pool expires its connections only when it is used, and its application may be gone."""
        while self._unused:
            address, since = next(iter(self._unused.items()))
            if anyio.current_time() - since < IDLE_S:
                return
            del self._unused[address]
            await self._pools.pop(address).expire()

    async def check(self, address: str) -> str:
        """See `Caller`."""
        return await checks.failure_of(self._network, HealthCheck(id="", address=address))

    async def poll(self, check: HealthCheck) -> Polled:
        """See `Caller`."""
        return await checks.poll(self._network, check)

    async def close(self) -> None:
        """Close the connections."""
        for pool in list(self._pools.values()):
            await pool.expire()


async def _exchange(pool: Pool, connection: Connection, call: Call) -> tuple[str, bytes, dict[str, str]]:
    """Post a request on a connection, and then release that."""
    try:
        left_s = call.deadline - anyio.current_time()
        if left_s <= 0:
            raise RequestTimeoutError(f"the deadline passed while connecting to {call.address}", definite=True)
        await connection.request("POST", _headers(call, left_s), call.content)
        status, headers, fields = connection.status, connection.headers, connection.fields
        body = await connection.read(REQUEST_BYTES_MAX)
    finally:
        await pool.release(connection)
    is_whole = len(body) <= REQUEST_BYTES_MAX
    if not 200 <= status < 300:
        raise status_error(call.address, status, headers, body if is_whole else body[:OUTPUT_BYTES_MAX])
    if not is_whole:
        raise PayloadTooLargeError(f"expected a response of at most {REQUEST_BYTES_MAX} bytes")
    return headers.get("content-type", ""), body, from_http(fields)


def _headers(call: Call, left_s: float) -> dict[str, str]:
    headers = {
        "Content-Length": str(len(call.content)),
        "content-type": call.media_type,
        "x-mpreg-service": quote(call.service, safe=_PLAIN),  # any text may come, and a header holds ASCII alone
        "x-mpreg-request": quote(call.id, safe=_PLAIN),
        **identity_headers(call.identity),
        **to_http(call.headers),
    }
    if call.priority:
        headers["x-mpreg-priority"] = str(call.priority)
    if left_s < inf:
        headers["x-mpreg-timeout-ms"] = str(ceil(left_s * 1000))
    if call.trace.isascii() and call.trace.isprintable() and call.trace:
        headers["traceparent"] = call.trace
    return headers
