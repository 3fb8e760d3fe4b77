"""Keeps the registrations of owners listed while the only local hub of their region is away.

Those owners have no other hub there, but clients reach their applications without one. So a local hub without a sibling
sends its mirrors to its regional hub, which lists them while that hub is gone. Their health is the last known one.
After a failure of the hub, whose whole site may be down, they are degraded at once. After a shutdown, they keep their
status for the time of a restart.
"""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import ClusterRefused, MemberChanged
from mpreg_core.contracts.members import Member
from mpreg_core.errors import ConflictError, InvalidInputError
from mpreg_core.ids import ClusterId, NodeId, PoolTier
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.registry.registrations import RegistrationStore, Removal
from mpreg_node.features.shared.tables import Tables
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round
from mpreg_node.wire.registration_rows import DETAILS, check_either_row, keyed_rows, registration_in

TOPIC = "mirrored registrations"

RESTART_NS = 60 * NS_PER_S
REJOIN_NS = 15 * NS_PER_S
"""Time that owners have to report again, once their hub is back."""

REVIEW_NS = NS_PER_S // 2


class Listing(Struct):
    """A registration that is listed for `hub`. It is degraded from `doubted_ns` on, and removed at `ends_ns`."""

    hub: NodeId
    doubted_ns: int
    ends_ns: int = NEVER_NS


class StrandedOwners(Feature):
    """Both sides: a local hub exports while it `_is_alone`, and a regional hub has the `_listings`."""

    def __init__(
        self, state: NodeState, tables: Tables, registrations: RegistrationStore, directory: Directory
    ) -> None:
        self._state = state
        self._registrations = registrations
        self._directory = directory
        self._table = tables.open(TOPIC, _subscribes, check_either_row, self._on_rows)
        self._is_alone = True
        self._listings: dict[ClusterId, Listing] = {}
        self._reviewing = Round(state, lambda: REVIEW_NS if self._listings else NEVER_NS, self._review)
        if state.settings.tier == "local":
            registrations.observers.append(self._export)
            self.events = {MemberChanged: self._on_sibling}
        elif state.settings.tier == "regional":
            self.timed = (self._reviewing,)
            self.events = {MemberChanged: self._on_member}

    # at the local hub

    def _export(self, before: Cluster | None, after: Cluster | None, removal: Removal | None) -> None:
        instance = after or before
        if instance is not None and self._registrations.is_mirror(instance):
            for key, row in keyed_rows(instance.id, after if self._is_alone else None):
                self._table.put("regional", key, row)

    def _on_sibling(self, stack: PoolStack, event: MemberChanged) -> None:
        if stack.tier != "regional":
            return
        me, hubs = self._state.settings, (it for it in stack.table.present() if it.tier == "local" and not it.draining)
        is_alone = not any(it.id != me.id and it.region == me.region for it in hubs)
        if is_alone != self._is_alone:
            self._is_alone = is_alone
            for instance in self._registrations.known():
                self._export(None, instance, None)

    # at the regional hub

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        hub, replica = event.member, self._table.replicas(stack).get(event.member.id)
        if replica is not None and hub.status in ("failed", "left"):
            self._table.discard(stack, hub.id)
            if hub.status == "failed" or hub.draining:  # else it only moves
                self._list(hub.id, replica.rows, RESTART_NS if hub.status == "left" else 0)

    def _on_rows(self, stack: PoolStack, hub: NodeId, before: Mapping[str, bytes | None]) -> None:
        if hub not in self._table.replicas(stack):  # it has restarted before it was missed
            self._list(hub, before, RESTART_NS)

    def _list(self, hub: NodeId, rows: Mapping[str, bytes | None], trusted_ns: int) -> None:
        member, registrations = self._state.member(hub), self._registrations
        if member is None or member.region != self._state.settings.region:  # they would count as of this region
            return
        for name in sorted(key for key in rows if not key.startswith(DETAILS)):
            instance = registration_in(rows, name)
            if instance is not None and registrations.is_mirror(instance):
                try:
                    registrations.mirror(instance)
                    self._listings[name] = Listing(hub, self._state.now_ns + trusted_ns)
                except (ConflictError, InvalidInputError) as error:
                    self._state.emit(None, ClusterRefused(name, instance.owner, error.message))
        self._reviewing.hurry()

    def _review(self) -> None:
        now_ns, registrations = self._state.now_ns, self._registrations
        for name, listing in list(self._listings.items()):
            hub = self._state.member(listing.hub)
            is_back = hub is not None and hub.status == "alive"
            listing.ends_ns = min(listing.ends_ns, now_ns + REJOIN_NS) if is_back else NEVER_NS
            if registrations.owner_of(name) in ("", self._state.id):  # an operator has removed it
                del self._listings[name]
            elif hub is None or now_ns >= listing.ends_ns or self._is_reported(name):
                del self._listings[name]
                registrations.release(name)
            elif now_ns >= listing.doubted_ns and (held := registrations.get(name)).status == "healthy":
                why = f"its node {held.owner} has lost its hub {listing.hub}; this is its last known address"
                registrations.record_check(replace(held, status="degraded", check_error=why))

    def _is_reported(self, name: ClusterId) -> bool:
        """True if a local hub has the instance. A standby of this hub may list it for the same reason as this one."""
        return any(it.tier == "local" or holder.node != it.id for _, it, holder in self._directory.holders(name))


def _subscribes(tier: PoolTier, writer: Member, member: Member) -> bool:
    return writer.tier == "local" and member.leads(tier)
