"""Anti-entropy of the security record, between the hubs that lead a pool and its members.

A node exchanges records with a neighbour until that process has its current version. So a node that was away follows as
it rejoins. Nothing is sent while the record is empty or unchanged, unless a node has yet to learn that.
"""

import anyio
from anyio.abc import TaskGroup

from mpreg_core.backoff import Backoff
from mpreg_core.errors import MpregError, NotFoundError
from mpreg_core.ids import NodeId
from mpreg_node.api.security.messages import KnownNode, Sync
from mpreg_node.api.security.replica import Replica
from mpreg_node.api.security.roster import CALLS_MAX, known_node
from mpreg_node.api.security.tunnel import Peer, Tunnel
from mpreg_node.kernel.hierarchy.host_names import HostNames
from mpreg_node.kernel.state import NodeState
from mpreg_node.security.record import EMPTY, SecurityRecord

RETRY_S = Backoff(0.1, 10.0)


class AntiEntropy:
    """`_synced`: neighbour -> its process run, and the version of this replica that it has.

    `_unaware`: the runs of the neighbours that do not know the record either.
    """

    def __init__(self, state: NodeState, names: HostNames, replica: Replica, tunnel: Tunnel) -> None:
        self._state, self._names = state, names
        self._unaware: set[tuple[NodeId, int]] = set()
        self._replica = replica
        self._tunnel = tunnel
        self._synced: dict[NodeId, tuple[int, int]] = {}
        self._running: dict[tuple[NodeId, int], anyio.CancelScope] = {}
        self._slots = anyio.Semaphore(CALLS_MAX)

    def review(self, tasks: TaskGroup) -> None:
        """Start an exchange with each neighbour that may lack something, and end those with nodes that are gone."""
        neighbours = {
            (member.id, member.started_ms): member
            for stack in self._state.lowest_first()
            for member in stack.table.present()
            if member.id != self._state.id and stack.tier in (member.tier, self._state.settings.tier)
        }
        self._synced = {node: it for node, it in self._synced.items() if (node, it[0]) in neighbours}
        self._unaware.intersection_update(neighbours)
        if not self._replica.is_known and neighbours.keys() == self._unaware and self._has_asked_all():
            self._replica.confirm()
        for run, scope in self._running.items():
            if run not in neighbours:
                scope.cancel()
        for run, member in neighbours.items():
            if run not in self._running and self._is_behind(*run):
                self._running[run] = anyio.CancelScope()
                tasks.start_soon(self._sync, known_node(member))

    async def on_sync(self, peer: Peer, call: Sync) -> SecurityRecord:
        """Merge a neighbour's record, and return this one, or an empty one if they are the same.

        A node that does not know the record must not vouch for it, so it raises `NotFoundError`.
        """
        self._replica.take(call.record)
        member = self._state.member(peer.identity.node)
        if not self._replica.is_known:
            raise NotFoundError(f"{self._state.id} has not fetched the security settings yet")
        ours = self._replica.record_for(peer, member.tier if member is not None else "")
        if member is not None and ours == call.record != EMPTY:  # without a record, no review would prune `_synced`
            self._synced[member.id], ours = (member.started_ms, self._replica.version), SecurityRecord()
        await self._replica.settle()
        return ours

    def _has_asked_all(self) -> bool:
        """True for a hub at the top that has met enough neighbours to take the federation for a new one."""
        state, settings = self._state, self._state.settings
        if state.stands_by or settings.home_hub or (stack := state.stack_of(state.led_tier)) is None:
            return False
        if settings.tier != "global":
            pool = [settings.address, *(it.address for it in stack.table.present())]
            return all(self._names.leads_only_to(seed, pool) for seed in settings.seeds)
        if any(it.tier == "global" and it.id != state.id for it in stack.table.present()):
            return True  # an admin must be able to see why the remaining ones do not join
        return not state.awaits and (bool(self._unaware) or {*stack.counted()} <= {state.id})

    def _is_behind(self, node: NodeId, started_ms: int) -> bool:
        is_synced = self._replica.is_known and self._synced.get(node) == (started_ms, self._replica.version)
        return not is_synced and not self._replica.record.is_removed(node, started_ms)

    async def _sync(self, node: KnownNode) -> None:
        run, failures = (node.id, node.started_ms), 0
        with self._running[run]:
            while self._is_behind(*run):
                try:
                    await self._exchange(node)
                except MpregError as error:  # `doctor` reports a node that goes on differing
                    if isinstance(error, NotFoundError) and run not in self._unaware:
                        self._unaware.add(run)
                        self._replica.on_change()
                    await anyio.sleep(RETRY_S.delay(failures))
                    failures += 1
        del self._running[run]

    async def _exchange(self, node: KnownNode) -> None:
        replica = self._replica
        async with self._slots:
            version = replica.version
            theirs = await self._tunnel.call(
                node.id, lambda it: Sync(replica.record_for(it, node.tier)), SecurityRecord
            )
        await replica.merge(theirs)
        replica.confirm()
        self._synced[node.id] = node.started_ms, replica.version if replica.record == theirs else version
