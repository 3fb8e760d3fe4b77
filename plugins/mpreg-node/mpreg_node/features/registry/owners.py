"""Anti-entropy between a node of the tier `cluster` and its hub, for the registrations that the node owns.

The owner is authoritative: it stores them, runs their checks, and writes them into a table. Its hub mirrors that table
in its own registry, and adds what only it can know: that the owner has failed. No hub takes them over: after a
failover or a restart of the hub, the owner sends the table again. `stranded.py` covers the time without a hub.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import ClusterRefused, MemberChanged, PoolLeft
from mpreg_core.contracts.members import Member
from mpreg_core.errors import ConflictError, InvalidInputError
from mpreg_core.ids import ClusterId, NodeId, PoolTier
from mpreg_core.units import NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.health import node_failed
from mpreg_node.features.registry.registrations import RegistrationStore, Removal
from mpreg_node.features.shared.tables import Tables
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue
from mpreg_node.wire.registration_rows import DETAILS, check_either_row, keyed_rows, registration_in

TOPIC = "owned registrations"

MOVING_NS = NS_PER_S
"""The mirrors of an owner that has restarted or moved stay for this time, in which it sends its table again."""

REVIEW_NS = 5 * NS_PER_S
"""Interval at which a hub looks again at an owner that has failed, or has a refused registration."""


class Owners(Feature):
    """Both sides. At a hub, `_mirrored` and `_refused` have the ids of each owner."""

    def __init__(
        self, state: NodeState, tables: Tables, registrations: RegistrationStore, directory: Directory
    ) -> None:
        self._state = state
        self._registrations = registrations
        self._directory = directory
        self._table = tables.open(TOPIC, _subscribes, check_either_row, self._on_rows)
        self._mirrored: dict[NodeId, set[ClusterId]] = {}
        self._refused: dict[NodeId, set[ClusterId]] = {}
        self._reviews: TimerQueue[NodeId] = TimerQueue(self._on_deadline)
        if state.settings.tier == "cluster":
            registrations.observers.append(self._export)
        elif state.lower == "local":
            self.timed = (self._reviews,)
            self.events = {MemberChanged: self._on_member, PoolLeft: lambda *_: self.clean()}

    # at the owner

    def _export(self, before: Cluster | None, after: Cluster | None, removal: Removal | None) -> None:
        instance = after or before
        assert instance is not None
        exported = after and replace(after.redacted(), endpoints=after.endpoints)  # the hub calls it, but runs no check
        for key, row in keyed_rows(instance.id, exported):
            self._table.put("local", key, row)

    def is_confirmed(self) -> bool:
        """True if no change is on its way to the hub."""
        return self._table.is_confirmed("local")

    # at the hub

    def _on_rows(self, stack: PoolStack, owner: NodeId, keys: Iterable[str]) -> None:
        if owner in self._table.replicas(stack):
            self._update(owner, {key.removeprefix(DETAILS) for key in keys})
        else:
            self._reviews.set(owner, self._state.now_ns + MOVING_NS)

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        member, replica = event.member, self._table.replicas(stack).get(event.member.id)
        if replica is None or event.change in ("suspect", "refuted"):
            return
        if member.status == "left":
            self._table.discard(stack, member.id)
        has_moved = member.status == "left" and not member.draining
        is_restarted = member.status == "alive" and replica.started_ms != member.started_ms
        self._reviews.set(member.id, self._state.now_ns + (MOVING_NS if has_moved or is_restarted else 0))

    def clean(self) -> None:
        """Remove the mirrors of owners that are forgotten."""
        for owner in self._mirrored:
            if self._state.member(owner) is None:
                self._reviews.set(owner, self._state.now_ns)

    def _on_deadline(self) -> None:
        for owner in self._reviews.pop_due(self._state.now_ns):
            self._update(owner, None)

    def _update(self, owner: NodeId, names: set[ClusterId] | None) -> None:
        """Bring some mirrors of an owner up to date, or with None all."""
        stack = self._state.stack_of("local")
        member = stack.table.member(owner) if stack is not None else None
        replica = self._table.replicas(stack).get(owner) if stack is not None and member is not None else None
        rows, has_failed = replica.rows if replica is not None else {}, member is not None and member.status == "failed"
        mirrored, refused = self._mirrored.pop(owner, set()), self._refused.pop(owner, set())
        if names is None:
            names = mirrored | refused | {key.removeprefix(DETAILS) for key in rows}
        for name in sorted(names):
            is_held = self._registrations.owner_of(name) == owner
            # An operator may remove what a failed owner has left. The owner may also be alive under another hub.
            if name not in rows or (has_failed and (not is_held or self._directory.holders(name))):
                mirrored.discard(name)
                refused.discard(name)
                if is_held:
                    self._registrations.release(name)
            elif (instance := registration_in(rows, name)) is not None:
                checks = (*instance.checks, node_failed(owner)) if has_failed else instance.checks
                mirrored.add(name)
                self._mirror(replace(instance, owner=owner, home="", checks=checks), refused)
        if mirrored:
            self._mirrored[owner] = mirrored
        if refused:
            self._refused[owner] = refused
        if (refused or (has_failed and mirrored)) and owner not in self._reviews:
            self._reviews.set(owner, self._state.now_ns + REVIEW_NS)

    def _mirror(self, instance: Cluster, refused: set[ClusterId]) -> None:
        try:
            self._registrations.mirror(instance)
            refused.discard(instance.id)
        except (ConflictError, InvalidInputError) as error:
            if instance.id not in refused:
                self._state.emit(None, ClusterRefused(instance.id, instance.owner, error.message))
            refused.add(instance.id)


def _subscribes(tier: PoolTier, writer: Member, member: Member) -> bool:
    return writer.tier == "cluster" and member.leads(tier)
