"""The catalog as programs read it, the same at a client and at a node: all pages at once, or change by change."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Self

import anyio
from msgspec import structs

from mpreg_client.wire.catalog import SERVICES_LISTED
from mpreg_core.api.catalog import NO_TRAFFIC, Catalog, InstanceStatus, Service
from mpreg_core.errors import MpregError, NotFoundError

POLL_S = 0.5
"""How often a watch looks. Hubs cache the details, so many watches cost little more than one."""

PAUSE_TIMES = 4
"""The pause is longer if the catalog is large: so many times as long as it took to read, and at most `POLL_S_MAX`."""
POLL_S_MAX = 5.0


class Browsing(ABC):
    """The methods for the catalog."""

    @abstractmethod
    async def catalog(
        self,
        name: str = "",
        *,
        tags: Sequence[str] = (),
        region: str = "",
        status: InstanceStatus | None = None,
        after: str = "",
        limit: int = SERVICES_LISTED,
    ) -> Catalog:
        """One page of the catalog: `limit` services after the name `after`, and the nodes that did not answer.

        The other arguments and the errors are those of `services`.
        """

    async def services(
        self, name: str = "", *, tags: Sequence[str] = (), region: str = "", status: InstanceStatus | None = None
    ) -> Sequence[Service]:
        """The services of the whole federation, each with its instances, the nearest available one first.

        `name` is that of one service, or the id of one instance. Only instances are listed that have all `tags`, each
        given as `name` or `name=value`, and the `region` and the `status`. Raises `NotFoundError` for a name, a tag or
        a region that is unknown.
        """
        found: list[Service] = []
        after = ""
        while True:
            page = await self.catalog(name, tags=tags, region=region, status=status, after=after)
            found += page.services
            if not page.next:
                return found
            after = page.next

    @asynccontextmanager
    async def watch_services(
        self, name: str = "", *, tags: Sequence[str] = (), region: str = "", status: InstanceStatus | None = None
    ) -> AsyncIterator[AsyncIterator[Sequence[Service]]]:
        """What `services` gives: first as it is, then after each change. With a `name`, that takes about a second.

        A change of traffic, load or round trip alone is none. While the name, a tag or the region is unknown, the list
        is empty. If the hub cannot be asked for a while, the watch waits.
        """
        yield ServiceWatch(self, name, {"tags": tags, "region": region, "status": status})


class ServiceWatch:
    """The iterator of `Browsing.watch_services`."""

    def __init__(self, source: Browsing, name: str, filters: dict[str, Any]) -> None:
        self._source = source
        self._name = name
        self._filters = filters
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
                services = await self._source.services(self._name, **self._filters)
                self._took_s = 0.0 if self._name else anyio.current_time() - began_s
            except NotFoundError:
                services = ()
            except MpregError as error:
                if self._seen is None or not error.retryable:
                    raise
                continue
            seen = [_essence(service) for service in services]
            if seen != self._seen:
                self._seen = seen
                return services


def _essence(service: Service) -> object:
    """A service without what changes all the time."""
    steady = (structs.replace(it, traffic=NO_TRAFFIC, load=0.0, rtt_ms=None) for it in service.instances)
    return service.name, service.status, service.total, sorted(steady, key=lambda it: (it.id, it.node, it.breaker))
