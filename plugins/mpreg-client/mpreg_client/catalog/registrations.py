"""The instances that a client registered: if their hub dies, the client registers them at the next one.

A client may also lose its connection to a live hub, or another hub may take over. The instances are then still
registered. So the client looks them up for a while, and registers only those that are missing.
"""

import logging
from collections.abc import Callable, Sequence
from typing import Protocol

import anyio

from mpreg_core.api.clusters import Candidate, Cluster
from mpreg_core.errors import MpregError

logger = logging.getLogger("mpreg.client")

LOOK_S = 2.0
LOOKS = 5
"""Checks after each change of hub: other hubs need some seconds to detect that a hub is dead."""

CANDIDATES_MAX = 100


class Registry(Protocol):
    """The calls of a client that a renewal needs."""

    async def discover(self, service: str, *, limit: int) -> Sequence[Candidate]: ...

    async def register(self, instance: Cluster, /) -> object: ...


class ClientRegistrations:
    """The instances that the program has registered, by id, and the ids of those whose registration is in flight."""

    def __init__(self) -> None:
        self.instances: dict[str, Cluster] = {}
        self.in_flight: list[str] = []
        self._looks_left: dict[str, int] = {}

    async def run(self, hub: Registry, link_now: Callable[[], object | None]) -> None:
        """Register lost instances again, until cancelled. `link_now` returns the connection to the hub, or None."""
        before = link_now()
        while True:
            await anyio.sleep(LOOK_S)
            link = link_now()
            if link is None:
                continue
            if link is not before:
                before, self._looks_left = link, dict.fromkeys(self.instances, LOOKS)
            for name in [name for name, left in self._looks_left.items() if left]:
                try:
                    if name in self.instances:  # the program may deregister one while another is looked up
                        await self._look(hub, self.instances[name])
                except MpregError as error:
                    if not error.retryable:
                        self._looks_left[name] = 0
                        text = "the instance %s is not registered again: %s"
                        logger.warning(text, name, error, extra={"event": "ClusterLost"})

    async def _look(self, client: Registry, instance: Cluster) -> None:
        found = await client.discover(instance.services[0], limit=CANDIDATES_MAX)
        if any(each.cluster == instance.id and each.status != "unknown" for each in found):
            self._looks_left[instance.id] -= 1
        elif self.instances.get(instance.id) is instance:  # else it was deregistered or changed meanwhile
            await client.register(instance)
            self._looks_left[instance.id] = 0
