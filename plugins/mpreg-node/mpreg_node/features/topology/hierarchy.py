"""Aggregation along the tree: a hub publishes a summary in the pool above, and relays other summaries to the pool
below.

A hub recomputes soon after a change, and once each `REVIEW_NS`, because not every change has an event. It publishes
only changes. This feature also builds the views of the routers, at every node.
"""

from msgspec import msgpack, structs

from mpreg_core.contracts.gossip import NORMAL, Item
from mpreg_core.contracts.router import View
from mpreg_core.ids import UPPER_POOL, NodeId
from mpreg_core.limits import MEMBERS_PER_POOL_MAX, UNHEARD_HUBS_BYTES_MAX
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.hierarchy.admission import children_of
from mpreg_node.kernel.hierarchy.known_hubs import hubs_in
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Scheduled
from mpreg_node.kernel.topics import OwnRecord, Topic, Version
from mpreg_node.kernel.unverified_quota import TopicQuota
from mpreg_node.wire.hub_summary import (
    WORD_MAX,
    HubSummary,
    bare_member,
    decode_summary,
    listed_nodes,
    no_services,
    nodes_below,
    protocol_of,
)

HUB = "h"
"""The topic of hubs' summaries."""

REVIEW_NS = NS_PER_S
SOON_NS = 25 * NS_PER_MS
VIEW_NS = 10 * NS_PER_MS
VIEW_MEMBER_NS = NS_PER_MS // 10
"""Routers get a new view after `VIEW_NS`, or after this time for each member of a large pool."""

VIEW_REFRESH_NS = 5 * NS_PER_S

UNSEEN_NS = 30 * NS_PER_S
"""Time in which a hub learns of all hubs in a new pool. After it, the hub withdraws the others from the pool below."""

HUBS_QUOTA = TopicQuota(UNHEARD_HUBS_BYTES_MAX, is_for_members=False)


class Hierarchy(Feature, Scheduled):
    """Summaries up, summaries down, views for the routers. `_published` is this hub's newest summary."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._published: HubSummary | None = None
        self._views_ns = 0
        self._refresh_ns = 0
        own = OwnRecord(lambda item: self._read(item).version[:2], lambda _: self._version(), self._refute, HUBS_QUOTA)
        self.items = {HUB: Topic(self._on_item, self._is_news, own)}
        self.timed = (self,)
        state.on_topology = self.reschedule

    def start(self) -> None:
        self._state.review_ns = self._views_ns = self._state.now_ns

    @property
    def due_ns(self) -> int:
        review_ns = self._state.review_ns
        if self._views_ns < review_ns:
            for stack in self._state.lowest_first():
                if stack.view_dirty:
                    return self._views_ns
        return review_ns

    def on_deadline(self) -> None:
        """Refresh the views that are out of date, then the summaries."""
        state = self._state
        if self._views_ns <= state.now_ns:
            self.refresh_views()
        if state.review_ns <= state.now_ns:
            usual_ns = REVIEW_NS if state.lower is not None else VIEW_REFRESH_NS
            state.review_ns = state.now_ns + round(usual_ns * state.rng.uniform(0.8, 1.2))
            lower, upper = state.stack_of(state.lower), state.upper_stack()
            if lower is not None and upper is not None:
                self._publish_up(lower, upper)
                self._relay_down(lower, upper)

    # views

    def refresh_views(self) -> None:
        """Give each router whose pool changed its new view; all of them now and then, for the round trips."""
        now_ns = self._state.now_ns
        everything = now_ns >= self._refresh_ns
        if everything:
            self._refresh_ns = now_ns + VIEW_REFRESH_NS
        largest = max((len(stack.table) for stack in self._state.lowest_first()), default=0)
        self._views_ns = now_ns + max(VIEW_NS, largest * VIEW_MEMBER_NS)
        self.reschedule()
        for stack in self._state.lowest_first():
            if stack.view_dirty:
                self._state.review_by(now_ns + SOON_NS)
            if stack.view_dirty or everything:
                stack.view_dirty = False
                stack.router.call("on_view", self.view_of(stack))

    def view_of(self, stack: PoolStack) -> View:
        """The pool as its router may use it."""
        present = {member.id: member for member in stack.table.present()}
        for hub, summary in stack.summaries.items():
            if summary.load and hub in present:
                present[hub] = structs.replace(present[hub], load=summary.load)
        measured = ((entry.member.id, entry.rtt_ns) for entry in stack.table)
        rtts = {node: rtt_ns for node, rtt_ns in measured if rtt_ns is not None and node in present}
        below = {
            hub: frozenset(summary.ids)
            for hub, summary in sorted(stack.summaries.items())
            if hub in present and summary.tier != stack.tier
        }
        stack.hub = self.hub_of(stack)
        return View(self._state.id, stack.tier, present, rtts, stack.hub, below)

    def hub_of(self, stack: PoolStack) -> NodeId | None:
        """Return a pool's next hop upward: its leading hub, preferably the parent. None if this node leads the pool."""
        if self._state.settings.tier == stack.tier and not self._state.stands_by:
            return None
        leaders = [member for member in stack.table.present() if member.leads(stack.tier)]
        ids = [member.id for member in leaders if member.status == "alive"] or [member.id for member in leaders]
        if self._state.parent in ids:
            return self._state.parent
        return ids[0] if ids else None

    # incoming summaries

    def _read(self, item: Item) -> HubSummary:
        summary = decode_summary(item.payload)
        if item.key != f"{HUB}/{summary.hub}" or not summary.is_credible(self._state.wall_ms):
            raise ValueError(f"invalid hub summary: {summary.hub!r:.80}")
        return summary

    def _on_item(self, stack: PoolStack, item: Item) -> None:
        summary = self._read(item)
        if _is_newer(stack, summary):
            _forget_gone(stack, summary)
            stack.hold_hub(summary)
            stack.items.put(item)

    def _version(self) -> Version:
        return self._state.incarnation, self._published.sequence if self._published is not None else 0

    def _refute(self, stack: PoolStack, false: Version) -> None:
        """Refute a summary that another node wrote for this one, by publishing a higher version."""
        state = self._state
        state.announce(above=false[0])
        has_own = self._published is not None and stack is state.upper_stack()
        if not has_own and state.settings.tier != "cluster":
            self._publish(stack, bare_member(state.own_record(stack.tier)))

    def _publish(self, stack: PoolStack, summary: HubSummary) -> None:
        stack.publish(hub_item(summary, self._state.id, self._state.wall_ms))

    def clean(self) -> None:
        """Forget hubs that are long gone."""
        for stack in self._state.lowest_first():
            for name in [hub.hub for hub in stack.summaries.values() if self._is_forgotten(stack, hub)]:
                stack.items.remove(f"{HUB}/{name}")
                del stack.summaries[name]
                stack.unverified.forget(name)

    def _is_forgotten(self, stack: PoolStack, hub: HubSummary) -> bool:
        """True if a hub is gone, is no member, and its summary is older than `REAP_AFTER_NS`."""
        item = stack.items.get(f"{HUB}/{hub.hub}")
        return not hub.is_present and (stack.has_forgotten(item) if item else stack.table.get(hub.hub) is None)

    def _is_news(self, stack: PoolStack, item: Item) -> bool:
        hub = self._read(item)
        return _is_newer(stack, hub) and (hub.is_present or hub.hub in stack.summaries or not stack.has_forgotten(item))

    # up

    def _publish_up(self, lower: PoolStack, upper: PoolStack) -> None:
        """Publish this hub's summary above, when it changed."""
        sequence = self._version()[1]
        summary = structs.replace(self.summary(lower), sequence=sequence)
        if summary != self._published:
            self._published = structs.replace(summary, sequence=sequence + 1)
            self._publish(upper, self._published)

    def summary(self, lower: PoolStack) -> HubSummary:
        """Build this hub's current summary."""
        state, children = self._state, children_of(lower)
        alive = {member.id for member in children}
        hubs = [hub for _, hub in sorted(lower.summaries.items()) if hub.tier != state.settings.tier]
        present, failed = nodes_below(hub for hub in hubs if hub.status != "left")
        ids = sorted(alive | present)
        failed.update(entry.member.id for entry in lower.table if entry.member.status == "failed")
        listed = listed_nodes((*ids, *sorted(failed - alive - present)))
        own, of_children = bare_member(state.own_record(lower.tier)), [hub for hub in hubs if hub.hub in alive]
        return structs.replace(
            own,
            children=len(children),
            capacity=state.settings.capacity,
            ids=listed[: len(ids)],
            failed=listed[len(ids) :],
            services=no_services(own.hub, own.region),
            protocol_min=min((*(it.protocol_min for it in (own, *of_children)), *map(protocol_of, children))),
        )

    # down

    def _relay_down(self, lower: PoolStack, upper: PoolStack) -> None:
        """Relay the hubs of the pool above to the pool below: their summaries, or only their addresses.

        So the nodes below have candidates for a failover.
        """
        seen, is_settled = hubs_in(upper), self._state.now_ns - upper.entered_ns >= UNSEEN_NS
        for name, summary in sorted(seen.items()):
            if name != self._state.id:
                self._relay(lower, summary.relayed(), is_settled=is_settled)
        if is_settled:
            for name, held in sorted(lower.summaries.items()):
                if name not in seen and held.is_present and lower.table.get(name) is None:
                    self._relay(lower, structs.replace(held.bare(), status="left"), is_settled=is_settled)

    def _relay(self, lower: PoolStack, relayed: HubSummary, *, is_settled: bool) -> None:
        """Publish a relayed summary in the pool below, if it changes anything there.

        A member below may have forged a summary, which the other hub cannot see and refute. So this node overrides it
        once it knows the pool above.
        """
        held = lower.summaries.get(relayed.hub)
        relayed = relayed.seen_as(lower.table.member(relayed.hub))  # the pool below may know better
        if held is not None and relayed.version[:2] == held.version[:2] and relayed.status != held.status:
            relayed = structs.replace(relayed, word=min(held.word + 1, WORD_MAX))
        if is_settled and held is not None and relayed.version < held.version and not relayed.is_same(held):
            relayed = structs.replace(relayed, incarnation=held.incarnation + 1)
        if held is None or relayed.version > held.version:
            lower.hold_hub(relayed)
            self._publish(lower, relayed)


def hub_item(summary: HubSummary, origin: NodeId, born_ms: int) -> Item:
    """A hub's summary as an item."""
    return make_item(f"{HUB}/{summary.hub}", msgpack.encode(summary), origin, born_ms, NORMAL)


def _forget_gone(stack: PoolStack, new: HubSummary) -> None:
    """Remove the nodes that have left a hub from the summaries of failed hubs. They did not fail there."""
    held = stack.summaries.get(new.hub)
    gone = set(held.ids).difference(new.ids) if held is not None else set()
    for hub in list(stack.summaries.values()) if gone else ():
        if not hub.is_present and not gone.isdisjoint(hub.ids):
            stack.summaries[hub.hub] = structs.replace(hub, ids=tuple(node for node in hub.ids if node not in gone))


def _is_newer(stack: PoolStack, summary: HubSummary) -> bool:
    """True if a summary is newer and plausible.

    A hub that publishes its own summary in this pool must be a member. The summaries of all other hubs are relayed, and
    list no nodes.
    """
    held, member = stack.summaries.get(summary.hub), stack.table.member(summary.hub)
    is_possible = (
        UPPER_POOL[summary.tier] != stack.tier and not (summary.ids or summary.failed)
        if member is None
        else member.tier == summary.tier
    )
    if held is None:
        return is_possible and len(stack.summaries) < MEMBERS_PER_POOL_MAX
    return is_possible and summary.version > held.version
