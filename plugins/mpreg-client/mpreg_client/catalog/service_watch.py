"""A watch of the catalog, by polling."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Self

import anyio

from mpreg_core.api.catalog import Service
from mpreg_core.errors import MpregError, NotFoundError

POLL_S = 0.5
"""Polling interval. Hubs cache the details, so many watches cost little more than one."""

PAUSE_TIMES = 4
"""With a large catalog, the interval is this multiple of the last read's duration, up to `POLL_S_MAX`."""
POLL_S_MAX = 5.0


class ServiceWatch:
    """The iterator of `Federation.watch_services`."""

    def __init__(self, read: Callable[[], Awaitable[Sequence[Service]]], *, is_one: bool) -> None:
        self._read = read
        self._is_one = is_one  # one service is quick to read, so the pause does not grow
        self._seen: list[object] | None = None
        self._took_s = 0.0

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Sequence[Service]:
        while True:
            if self._seen is not None:
                await anyio.sleep(min(max(POLL_S, PAUSE_TIMES * self._took_s), POLL_S_MAX))
            try:
                began_s = anyio.current_time()
                services = await self._read()
                self._took_s = 0.0 if self._is_one else anyio.current_time() - began_s
            except NotFoundError:
                services = ()
            except MpregError as error:
                if self._seen is None or not error.retryable:
                    raise
                continue
            seen = [_fingerprint(service) for service in services]
            if seen != self._seen:
                self._seen = seen
                return services


def _fingerprint(service: Service) -> object:
    """Return a service without its traffic, load and round-trip times, which change all the time."""
    steady = (it.steady() for it in service.instances)
    return service.name, service.status, service.total, sorted(steady, key=lambda it: (it.id, it.node, it.breaker))
