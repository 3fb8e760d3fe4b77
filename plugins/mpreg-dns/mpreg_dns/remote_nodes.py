"""Addresses of the nodes outside this node's pools. No node holds them all, so each is fetched from the node itself."""

import anyio

from mpreg_client.wire.services import CATALOG_LOCATION
from mpreg_core import MpregError, NodeApi, NoRouteError
from mpreg_node.api.instance_fetch import GatherCall, NodeLocation
from mpreg_node.api.running_node import RunningNode

TIMEOUT_S = 1.5
"""Less than the 2 s after which most resolvers retry."""

CACHE_S, CACHED_MAX = 5.0, 10_000
FETCHES_MAX = 32
"""UDP queries that may wait for a fetch. Further ones get SERVFAIL."""


class NotFetchedError(Exception):
    """The answer depends on a node that must be fetched first."""

    def __init__(self, node: str) -> None:
        super().__init__(node)
        self.node = node


class RemoteNodes:
    """A cache of node locations, which also remembers that a node does not exist."""

    def __init__(self, node: NodeApi) -> None:
        assert isinstance(node, RunningNode)
        self._commands = node.commands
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
            call = GatherCall()
            location = await self._commands.ask(node, CATALOG_LOCATION, call, NodeLocation, timeout_s=TIMEOUT_S)
        except NoRouteError:
            location = None
        except MpregError:
            return
        if len(self._cache) >= CACHED_MAX:
            self._cache.clear()
        self._cache[node] = anyio.current_time() + CACHE_S, location
