"""The holders of each address and model in the catalog, and the addresses of the host names in it."""

import socket
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache

import anyio

from mpreg_core.names import Endpoint, is_address, is_loopback
from mpreg_node.access.claims import Claim, Holder, Site, held_by, keys_of
from mpreg_node.api.catalog.cache import CachedService, CatalogCache
from mpreg_node.runtime.addresses import source_towards

RESOLVE_S, LOOKUPS_MAX = 1.0, 8
"""The timeout of looking up host names, and the lookups at once."""


class ClaimIndex:
    """It follows the catalog when it is asked. `_entries` has the indexed version of each service, with its keys."""

    def __init__(self, catalog: CatalogCache, site: Callable[[], Site]) -> None:
        self._catalog, self._site = catalog, site
        self._is_own = cache(lambda address: source_towards(address) == address)
        self._holders: dict[Hashable, dict[str, list[Holder]]] = {}  # by key and service
        self._entries: dict[str, tuple[CachedService, set[Hashable]]] = {}
        self._version: tuple[int, object] | None = None  # of the catalog, and its nodes
        self._addresses: dict[str, Sequence[str]] = {}
        self._unresolved: set[str] = set()
        self._lookups = anyio.CapacityLimiter(LOOKUPS_MAX)

    def keys(self, claim: Claim, site: Site | None = None) -> set[Hashable]:
        """Return the keys of a claim at a site, by default this node's. All addresses of this machine share one."""
        here = self._site()
        keys = keys_of(claim, site or here, self._addresses_of)
        if isinstance(claim, Endpoint) and (site or here).region == here.region:
            addresses = (claim.host,) if is_address(claim.host) else self._addresses.get(claim.host, ())
            if any(self._is_own(it) for it in addresses if not is_loopback(it)):
                keys |= keys_of(Endpoint("localhost", claim.port), here, self._addresses_of)
        return keys

    def _addresses_of(self, name: str) -> Sequence[str]:
        """Return the known addresses of a name. `resolve` looks up a new one."""
        if name not in self._addresses:
            self._unresolved.add(name)
        return self._addresses.get(name, ())

    def holders(self, keys: Iterable[Hashable]) -> Iterator[Holder]:
        """Yield the instances that have one of these keys."""
        self._follow()
        for key in keys:
            for holders in self._holders.get(key, {}).values():
                yield from holders

    async def resolve(self, names: Iterable[str] = ()) -> None:
        """Look up these names, and all others that are new."""
        self._follow()
        wanted, self._unresolved = self._unresolved.union(names), set()
        with anyio.move_on_after(RESOLVE_S):
            async with anyio.create_task_group() as tasks:
                for name in wanted:
                    if not (is_address(name) or is_loopback(name)):
                        tasks.start_soon(self._look_up, name)

    def forget_names(self) -> None:
        """Drop the names that are no longer in use, and have the next `resolve` look up the others again."""
        self._is_own.cache_clear()
        known, self._addresses, self._version = self._addresses, {}, None
        self._follow()
        self._addresses, self._version = {name: known[name] for name in self._unresolved if name in known}, None

    async def _look_up(self, name: str) -> None:
        found = self._addresses.setdefault(name, ())  # a name server that is away changes nothing
        with suppress(OSError, ValueError):
            async with self._lookups:
                found = sorted({it[4][0] for it in await anyio.getaddrinfo(name, None, type=socket.SOCK_STREAM)})
        if found != self._addresses.get(name):
            self._addresses[name], self._version = found, None

    def _follow(self) -> None:
        catalog = self._catalog
        if self._version is None or self._version[1] is not catalog.nodes:
            self._holders, self._entries = {}, {}
        elif self._version[0] == catalog.index:
            return
        self._version = catalog.index, catalog.nodes
        for name, (service, keys) in list(self._entries.items()):
            if catalog.services.get(name) is not service:
                del self._entries[name]
                for key in keys:
                    del self._holders[key][name]
                    if not self._holders[key]:
                        del self._holders[key]
        for name in catalog.services.keys() - self._entries.keys():
            self._add(catalog.services[name])

    def _add(self, service: CachedService) -> None:
        _, keys = self._entries[service.name] = service, set()
        for it in service.instances:
            if it.registrant is None:
                continue
            node = self._catalog.nodes.get(it.node)
            site, holder = Site(it.region, node.host if node else ""), Holder(service.name, it.id, it.registrant)
            for claim in held_by(it):
                for key in self.keys(claim, site):
                    self._holders.setdefault(key, {}).setdefault(service.name, []).append(holder)
                    keys.add(key)
