"""Registrations at a running node. Any node takes a heartbeat or a deregistration, and passes it to the right hub."""

from typing import TypeVar

import anyio

from mpreg_client.clusters import Cluster
from mpreg_client.errors import NoRouteError, NotFoundError, RequestTimeoutError, UnavailableError
from mpreg_client.registering import check_cluster
from mpreg_client.wire.services import CLUSTERS, ClustersCall
from mpreg_core.embed.commands import Commands
from mpreg_core.embed.gathering import GatherCall, Gathering
from mpreg_core.features.keeping import CLUSTERS_JOURNAL
from mpreg_core.features.tables import has_tables
from mpreg_core.ids import ClusterId, NodeId
from mpreg_core.runtime.driver import Driver

T = TypeVar("T")

TAKEOVER_S = 4.0
"""How long a call waits for another hub to take over, if that of its cluster has just failed."""

ANSWER_S, LOOK_S = 1.5, 0.1


class Registrations:
    """The methods of `NodeApi` for registered clusters. A call that another hub has passed on is not `passed` again."""

    def __init__(self, driver: Driver, commands: Commands, gathering: Gathering) -> None:
        self._driver = driver
        self._core = driver.core.itself
        self._commands = commands
        self._gathering = gathering

    async def register(self, cluster: Cluster, verb: str = "register") -> Cluster:
        """`verb` is that of a `ClustersCall`: register, lend or return."""
        check_cluster(cluster)
        if self._core.state.settings.tier == "cluster":
            return await self._at_parent(ClustersCall("register", cluster), Cluster)
        self._driver.handlers.callers.need(filter(None, [*cluster.endpoints, cluster.check]))
        method = {"register": "register", "lend": "take_in", "return": "take_back"}[verb]
        return await self._commands.write(CLUSTERS_JOURNAL, lambda core: getattr(core.clusters, method)(cluster))

    async def deregister(self, cluster: ClusterId, *, passed: bool = False) -> None:
        """It also ends the report of an instance that was lost at this node."""
        with self._driver.step() as core:
            was_lost = core.directory.instances.forget_id(cluster)
        try:
            if not await self._elsewhere(ClustersCall("deregister", id=cluster), passed=passed):
                await self._commands.write(CLUSTERS_JOURNAL, lambda core: core.clusters.deregister(cluster))
        except NotFoundError:
            if not was_lost:
                raise

    async def heartbeat(
        self, cluster: ClusterId, load: float | None, status: str | None, *, passed: bool = False
    ) -> Cluster:
        answers = await self._elsewhere(ClustersCall("heartbeat", id=cluster, load=load, status=status), passed=passed)
        if answers and answers[0] is not None:
            return answers[0]
        with self._driver.step() as core:
            return core.clusters.heartbeat(cluster, load, status)

    async def _elsewhere(self, call: ClustersCall, *, passed: bool) -> list[Cluster | None]:
        """The answer of the hub that has the cluster. Empty if that is this one, or none."""
        core = self._core
        kind: type[Cluster | None] = Cluster | None  # type: ignore[assignment]
        if core.state.settings.tier == "cluster":
            return [await self._at_parent(call, kind)]
        until_s = anyio.current_time() + TAKEOVER_S
        while not passed and call.id not in core.clusters.held_keys():
            hub, is_late = await self._holder(call.id), anyio.current_time() >= until_s
            if hub is not None:
                try:
                    how = {"timeout_s": ANSWER_S, "idempotent": call.verb == "heartbeat"}
                    return [await self._commands.ask(hub, CLUSTERS, call, kind, **how)]
                except (NoRouteError, RequestTimeoutError, UnavailableError):
                    if is_late:
                        raise
                except NotFoundError:  # it may have moved on this very moment
                    if await self._holder(call.id) in (None, hub):
                        raise
            elif is_late or not core.takeover.is_orphan(call.id):
                break
            await anyio.sleep(LOOK_S)
        return []

    async def _holder(self, cluster: ClusterId) -> NodeId | None:
        """A hub that does not drain comes first. A regional hub of an older release does not say who has a cluster."""
        holders = [
            (member.draining, holder.node)
            for _, member, holder in self._core.directory.holders(cluster)
            if holder.kind == "application" and (has_tables(member) or member.tier == "local")
        ]
        if not holders and self._core.state.upper != "global" and not self._core.takeover.is_orphan(cluster):
            found = await self._gathering.gather(GatherCall(cluster[:256]))
            holders = [(False, it.node) for it in found.instances if (it.id, it.kind) == (cluster, "application")]
        return min((holder for holder in holders if holder[1] != self._core.state.id), default=(False, None))[1]

    async def _at_parent(self, call: ClustersCall, kind: type[T]) -> T:
        state = self._core.state
        if state.parent is None or self._core.uplink.is_stranded():
            why = "; ".join(self._core.joining.trouble())
            raise UnavailableError(f"this node has no hub that a cluster could register with: {why}", where=state.id)
        return await self._commands.ask(state.parent, CLUSTERS, call, kind)
