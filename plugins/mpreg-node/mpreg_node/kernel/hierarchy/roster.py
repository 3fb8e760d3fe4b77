"""The hubs that a pool expects: all that have joined it, until they move to another pool or an operator removes them.

The member table forgets a hub a day after it stopped, and at a restart. Each hub keeps a roster on its disk, so that
the loss is reported for as long as it lasts. The roster has no effect on votes or routes.
"""

from collections.abc import Iterable

from mpreg_core.contracts.members import Member
from mpreg_core.ids import UPPER_POOL, NodeId, PoolTier
from mpreg_core.limits import MEMBERS_PER_POOL_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.bindings import ExpectedHub
from mpreg_node.kernel.context import NodeContext
from mpreg_node.kernel.member_table import MemberEntry


def has_joined(member: Member, tier: PoolTier) -> bool:
    """False for a hub in the pool that it leads below it."""
    return UPPER_POOL[member.tier] == tier or member.stands_by_for is not None


class Roster:
    """`hubs` follows the member table, but outlasts its entries. It has those that run, too: all may stop at once."""

    def __init__(self, state: NodeContext, tier: PoolTier) -> None:
        self._state = state
        self._tier = tier
        self.hubs: dict[NodeId, ExpectedHub] = {}

    def restore(self, hubs: Iterable[ExpectedHub]) -> None:
        """Take the roster of this node's last run."""
        self.hubs = {hub.id: hub for hub in hubs}

    def is_any_away(self, present: Iterable[Member]) -> bool:
        """True if a hub has failed, was shut down, or has not been seen since this node started."""
        return not self.hubs.keys() <= {member.id for member in present}

    def on_member(self, entry: MemberEntry) -> None:
        """Note a changed record. A hub that is shut down drains first, unlike one that moves or is removed."""
        member, held = entry.member, self.hubs.get(entry.member.id)
        is_removed = member.status == "left" and not member.draining
        if "cluster" in (member.tier, self._state.settings.tier) or not has_joined(member, self._tier) or is_removed:
            self.hubs.pop(member.id, None)
            return
        if held is None and len(self.hubs) >= MEMBERS_PER_POOL_MAX:
            self._state.exceeded("MEMBERS_PER_POOL_MAX")
            return
        incarnation = gone_s = 0
        if member.status in ("failed", "left"):
            incarnation, gone_s = member.incarnation, max(1, (entry.since_ns + self._state.wall_offset_ns) // NS_PER_S)
            if held is not None and held.gone_s and held.started_ms == member.started_ms:
                incarnation, gone_s = max(incarnation, held.incarnation), held.gone_s
        place = member.tier, member.region, member.address.host
        self.hubs[member.id] = ExpectedHub(member.id, *place, member.started_ms, incarnation, gone_s)
