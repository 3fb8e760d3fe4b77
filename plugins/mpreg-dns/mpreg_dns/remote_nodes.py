"""Addresses of the nodes outside this node's pools. No node holds them all, so each is fetched from the node itself."""

import anyio

from mpreg_core import MpregError
from mpreg_node import CatalogCache, NodeLocation

TIMEOUT_S = 1.5
"""Less than the 2 s after which most resolvers retry."""

CACHE_S, CACHED_MAX = 5.0, 10_000
FETCHES_MAX = 32
"""UDP queries that may wait for a fetch. Further ones get SERVFAIL."""

NODES_MAX = 64
"""Nodes that one query fetches. The next query fetches further ones."""


class NotFetchedError(Exception):
    """The answer depends on nodes that must be fetched first."""

    def __init__(self, *nodes: str) -> None:
        super().__init__(*nodes)
        self.nodes = nodes


class RemoteNodes:
    """A cache of node locations, which also remembers that a node does not exist."""

    def __init__(self, catalog: CatalogCache) -> None:
        self._catalog = catalog
        self._cache: dict[str, tuple[float, NodeLocation | None]] = {}  # id -> (expiry, location)

    def get(self, node: str) -> NodeLocation | None:
        """Return a node's location, or None if there is no such node. Raises `NotFetchedError`."""
        until_s, location = self._cache.get(node, (0.0, None))
        if until_s <= anyio.current_time():
            raise NotFetchedError(node)
        return location

    async def fetch(self, node: str) -> None:
        """Fetch a node's location. If the outcome is uncertain, as after a timeout, nothing is cached."""
        try:
            location = await self._catalog.locate(node, TIMEOUT_S)
        except MpregError:
            return
        if len(self._cache) >= CACHED_MAX:
            self._cache.clear()
        self._cache[node] = anyio.current_time() + CACHE_S, location
