"""The state that all parts of a node share."""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from itertools import count
from random import Random
from typing import Any

from msgspec import Struct

from mpreg_client.wire.services import CONTINUED
from mpreg_core.api.identity import Identity
from mpreg_core.api.state import Scope
from mpreg_core.contracts.events import Closed, DecisionSkipped, Event, FrameDropped, NodeStateChanged, Occurrence
from mpreg_core.contracts.members import GRAVITY, Address, Founding, Member, NetworkCoordinates, Speaks
from mpreg_core.errors import UnavailableError, in_words
from mpreg_core.frames.codec import FrameError, encode_fields
from mpreg_core.ids import (
    LOWER_POOL,
    PARENT_TIER,
    TIERS,
    UPPER_POOL,
    ZONE,
    Family,
    Lane,
    NodeId,
    Plane,
    PoolId,
    PoolTier,
    Tier,
)
from mpreg_core.limits import DRAIN_RETRY_MS, FRAME_BYTES_MAX, PROTOCOL_VERSION, PROTOCOL_VERSION_MIN, WIRE_VERSION
from mpreg_core.names import PARTS, Endpoint, tier_name
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_MS
from mpreg_node.kernel.actions import Action, Transmit, WriteRecord
from mpreg_node.kernel.bindings import NODE_JOURNAL, NodeSettings, PartsOf, StrategyBinding, decode_remembered
from mpreg_node.kernel.call_counts import CallCounts
from mpreg_node.kernel.context import CounterKey
from mpreg_node.kernel.core_errors import CoreErrors
from mpreg_node.kernel.frames import Goodbye
from mpreg_node.kernel.journal import Journal, WriteTimes
from mpreg_node.kernel.paths import Paths
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.throttle import EventThrottle
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_node.wire.hub_summary import CORE_PROTOCOL_NAME, HubSummary, nodes_below

IMPOSTOR = "impostor"
"""The reason for which a frame is dropped if its sender is not the owner of the certificate."""

CORE_PROTOCOL = Speaks("transport", CORE_PROTOCOL_NAME, PROTOCOL_VERSION_MIN, PROTOCOL_VERSION)
"""The entry of a member's record that has the version of the node's own messages."""


@lru_cache(maxsize=1_024)
def endpoint_of(address: Address, plane: Plane) -> Endpoint:
    """Return the endpoint of a plane. A look-up takes a fraction of the time of making one for each frame."""
    return Endpoint(address.host, address.port(plane))


class NodeState:
    """The state that the kernel and all features share: identity, time, pools, counters, and the output of the step.

    Lifecycle and position:

    - `phase`: starting, joining, ready, draining or stopped.
    - `incarnation`: version of this node's member record. It only grows, by `announce`.
    - `parent`: the hub that serves the node, or did so last.
    - `stands_by`: the node is a standby hub that has not taken over.
    - `founding`, `awaits`: whether this hub may found the pool that it leads, and why not (`hierarchy/founding.py`).
    - `expects_hubs`: the first voters of the global pool must include other global hubs.
    - `disk_failure`: why the journal of the keys is not written now. The driver sets it.
    - `network`: the Vivaldi coordinates that the node has published.
    - `remembered`: the persistent state of the previous process run.
    - `losses`: journal -> how its files show that it lost records. An engine's entry goes once it has been told.
    - `is_remembered`: another node has a record of an earlier run of this one.
    - `default_scope`: the scope of calls that name none. It is the configured one, else that of the release that wrote
      the journal, else `hub_scope`, else `federation`.
    - `hub_scope`: the default scope of the first hub of this process run; until then, that of an earlier run.

    Pools:

    - `stacks`: the pools that the node is in, lowest tier first.
    - `retained`: its region's pool, if that has lost its hub. The node is a guest elsewhere, and only votes in it.
    - `deciding`: the pools whose engines it runs: `stacks` and `retained`.
    - `former`: the addresses of the members of the pool that it left last.
    - `swapped`: the strategies that a pool runs instead of the configured one. The active one is first.
    - `engines`: for each pool that has changed its consensus engine, the new one and how the previous one closed.

    The current step:

    - `now_ns`: its monotonic time. It never decreases.
    - `woke_ns`: the time of the last step that followed a process pause.
    - `sender`: the source of its frames, or None.
    - `sender_plane`: the plane of the connection for a reply. None for datagrams, whose source may be forged.
    - `shown`: the identity in the certificate that came with its frames.
    - `actions`, `events`: its output for the driver, and the events that the kernel has yet to dispatch.
    - `review_ns`: when a hub next checks whether its summary changed. `NEVER_NS` before the start.
    - `on_topology`: called if that has become earlier, or if a router needs a new view.

    Set by the driver:

    - `cut_off`: tier -> why the transport of that pool reaches nobody.
    - `troubles`: endpoint -> why the last attempt to reach it failed.
    - `lag_ns`: the recent lag of the event loop.
    - `interrupted_call`: the number of the last call of a balancer that the watchdog has interrupted.
    - `system_offset_ns`: the system clock minus `now_ns`. `features/state/clock.py` derives `wall_offset_ns` from it,
      and sets `has_majority_time`. It is told of a change by `on_system_clock`.
    """

    def __init__(self, settings: NodeSettings, parts_of: PartsOf) -> None:
        self.settings = replace(settings, records={})  # the journals have them
        self.id = settings.id
        self.parts_of = parts_of
        self.swapped: dict[tuple[PoolTier, Family], tuple[StrategyBinding, ...]] = {}
        self.engines: dict[PoolId, tuple[StrategyBinding, Closed]] = {}
        self._found = dict(settings.records)
        self.losses = dict(settings.losses)
        self._journals: dict[str, Journal] = {}
        self.persisted: deque[tuple[str, int]] = deque()  # journal, token of its last durable record
        self.remembered = decode_remembered(self.journal(NODE_JOURNAL).take())
        self.incarnation = self.remembered.incarnation
        self.hub_scope = self.remembered.hub_scope
        self.default_scope: Scope = self.chosen_scope() or "federation"
        self.stands_by = settings.stands_by_for is not None
        self.founding: Founding = ""
        self.awaits = self.disk_failure = ""
        self.expects_hubs = self.is_remembered = False
        self.parent: NodeId | None = None
        self.network: NetworkCoordinates | None = None
        self.phase = "starting"
        self.now_ns = self.woke_ns = 0
        self.shown: Identity | None = None
        self.sender: Endpoint | None = None
        self.sender_plane: Plane | None = None
        self.wall_offset_ns = self._system_offset_ns = 0
        self.has_majority_time = False
        self.lag_ns = 0
        self.interrupted_call = 0
        self.cut_off: Mapping[PoolTier, str] = {}
        self.troubles: Mapping[Endpoint, str] = {}
        self.paths = Paths()
        self.writes = WriteTimes()
        self.counters: dict[CounterKey, int] = {}
        self.calls = CallCounts()
        self.core_errors = CoreErrors(self)
        self._drops = EventThrottle()
        self.actions: list[Action] = []
        self.events: deque[tuple[Any, Event]] = deque()
        self.subscribed: set[type[Event]] = set()  # the events that the kernel or a feature handles
        self.review_ns = NEVER_NS
        self.on_topology: Callable[[], None] = lambda: None
        self.on_system_clock: Callable[[], None] = lambda: None
        self.rng = self.stream("node")
        self._numbers = count(1)
        self.stacks: dict[PoolId, PoolStack] = {}
        self.retained: PoolStack | None = None
        self.deciding: dict[PoolId, PoolStack] = {}
        self._lowest_first: tuple[PoolStack, ...] = ()
        self.former: dict[NodeId, Address] = {}

    def chosen_scope(self) -> Scope | None:
        """Return the default scope, or None if neither the configuration, the journal nor a hub has named one."""
        return self.settings.default_scope or self.remembered.data_scope or self.hub_scope

    def inherit_scope(self, scope: Scope | None) -> None:
        """Note the default scope of the hub that this node has joined."""
        self.hub_scope = scope or self.hub_scope
        self.default_scope = self.chosen_scope() or "federation"

    def new_id(self) -> str:
        """Return an id that is unique in the federation, also across restarts of this node."""
        return f"{self.id}-{self.settings.started_ms:x}-{next(self._numbers)}"

    def stream(self, *names: str) -> Random:
        """Return an independent random stream for one use, derived from the node's seed."""
        return Random(f"{self.settings.seed}/{self.settings.id}/{'/'.join(names)}")

    def journal(self, name: str) -> Journal:
        found = self._journals.get(name)
        if found is None:
            records = self._found.pop(name, ())
            found = self._journals[name] = Journal(name, records, self._write)
        return found

    def _write(self, record: WriteRecord) -> None:
        if self.settings.durable:
            self.actions.append(record)
            self.writes.open.setdefault(record.journal, (record.token, self.now_ns))
        else:  # nobody needs to wait
            self.persisted.append((record.journal, record.token))

    def journals(self, beginning: str) -> Sequence[Journal]:
        """Return the journals whose names have this prefix, including those of an earlier process run."""
        return [self.journal(name) for name in sorted({*self._journals, *self._found}) if name.startswith(beginning)]

    @property
    def system_offset_ns(self) -> int:
        """The system clock minus `now_ns`."""
        return self._system_offset_ns

    @system_offset_ns.setter
    def system_offset_ns(self, offset_ns: int) -> None:
        self._system_offset_ns = offset_ns
        self.on_system_clock()

    @property
    def wall_ms(self) -> int:
        """The time of this step: the system clock, corrected if that is wrong."""
        return (self.now_ns + self.wall_offset_ns) // NS_PER_MS

    @property
    def draining(self) -> bool:
        """True once the node takes no new work."""
        return self.phase in ("draining", "stopped")

    def refuses(self, service: str) -> bool:
        """True if this node drains, and the service is new work.

        A draining node still accepts what continues an open call. It also still lists its instances for other nodes,
        or the catalog would have a gap during each update.
        """
        return self.draining and not (self.phase == "draining" and (service.startswith(PARTS) or service in CONTINUED))

    def refusal(self) -> UnavailableError:
        """The error for new work while the node drains."""
        refusal = UnavailableError(f"{self.id} is draining: it accepts no new work; use another node", where=self.id)
        refusal.retry_after_s = DRAIN_RETRY_MS / MS_PER_S
        return refusal

    def leading(self, tier: PoolTier) -> Sequence[StrategyBinding]:
        """Return the active strategy of each family in the pool of a tier."""
        return [self.swapped.get((tier, part.family), (part,))[0] for part in self.parts_of(tier)]

    def own_record(self, tier: PoolTier) -> Member:
        """Build this node's current member record for its pool of a tier."""
        settings = self.settings
        parts = [each for part in self.parts_of(tier) for each in self.swapped.get((tier, part.family), (part,))]
        speaks = tuple(dict.fromkeys(Speaks(part.family, part.protocol, *part.wire) for part in parts))
        speaks += (CORE_PROTOCOL,)
        if tier in settings.relays:
            speaks += (Speaks("transport", settings.relays[tier], 1, 1),)
        return Member(
            id=settings.id,
            incarnation=self.incarnation,
            status="alive",
            tier=settings.tier,
            region=settings.region,
            address=settings.address,
            started_ms=settings.started_ms,
            coordinates=settings.coordinates,
            parent=self.parent,
            speaks=speaks,
            version=settings.version,
            draining=self.draining,
            tags=settings.tags,
            network=self.network,
            home=self.home_hub,
            stands_by_for=settings.stands_by_for if self.stands_by else None,
            acts_for=None if self.stands_by else settings.stands_by_for,
            founding=self.founding,
        )

    @staticmethod
    def domain_of(member: Member, tier: PoolTier) -> str:
        """Return a member's failure domain in a pool, or an empty string."""
        return member.region if tier == "global" else member.tags.get(ZONE, "")

    # position in the tree: a standby hub is an ordinary member of its primary's pool

    @property
    def upper(self) -> PoolTier:
        """The tier of the pool that the node joins through another."""
        tier = self.settings.tier
        return (LOWER_POOL[tier] or UPPER_POOL[tier]) if self.stands_by else UPPER_POOL[tier]

    @property
    def lower(self) -> PoolTier | None:
        """The tier of the pool below, which the node leads."""
        return None if self.stands_by else LOWER_POOL[self.settings.tier]

    @property
    def led_tier(self) -> PoolTier | None:
        """The tier of the pool that the node leads. For a global hub, that is the global pool."""
        return "global" if self.settings.tier == "global" and not self.stands_by else self.lower

    @property
    def parent_tier(self) -> Tier | None:
        """The tier of the hub above."""
        return self.settings.tier if self.stands_by else PARENT_TIER[self.settings.tier]

    @property
    def home_hub(self) -> NodeId | None:
        """The hub above that is configured for this node."""
        return self.settings.stands_by_for if self.stands_by else self.settings.home_hub

    @property
    def home_address(self) -> Address | None:
        """Where the home hub listens."""
        return self.settings.primary_address if self.stands_by else self.settings.home_address

    def count(self, name: str, n: int = 1, **labels: str) -> None:
        key = (name, tuple(sorted(labels.items()) if len(labels) > 1 else labels.items()))
        self.counters[key] = self.counters.get(key, 0) + n

    def exceeded(self, limit: str, n: int = 1) -> None:
        """Count `n` drops at a bound that no caller sees as an error. `limit` is its name in `limits`."""
        self.count("mpreg_limit_exceeded_total", n, limit=limit)

    def check_owner(self, name: NodeId, member: Member | None = None) -> None:
        """Raise `FrameError` if the frames of this step came with the certificate of another node. Only with TLS.

        `member` is the sender's claimed record. Its tier must be that of the certificate, if that names a tier.
        """
        if not self.settings.secured:
            return
        owner, certified = (self.shown.node, self.shown.tier) if self.shown is not None else ("", "")
        if owner != name:
            raise FrameError(IMPOSTOR, f"expected the certificate of node {name[:100]!r}, got that of node {owner!r}")
        if certified and member is not None and member.tier != certified:
            why = (
                f"the certificate of node {name!r} is for the tier {tier_name(certified)}, "
                f"and the node claims to be {tier_name(member.tier)}"
            )
            raise FrameError(IMPOSTOR, why)

    def drop(self, plane: Plane, reason: str, source: Endpoint, count: int = 1, detail: str = "") -> None:
        """Count dropped incoming frames, and report them unless throttled."""
        key = "mpreg_frames_dropped_total", (("plane", plane), ("reason", reason))  # `count` takes longer
        self.counters[key] = self.counters.get(key, 0) + count
        total = self._drops.add(self.now_ns, (plane, reason), count)
        if total:
            self.emit(None, FrameDropped(plane, reason, str(source), total, detail))

    def skip_decision(self, pool: PoolId, key: str, error: Exception) -> None:
        """Count and report a committed value that cannot be decoded, or a snapshot if `key` is empty."""
        self.count("mpreg_state_refused_total", code="bad_decree" if key else "bad_snapshot")
        if total := self._drops.add(self.now_ns, pool):
            self.notify(pool, DecisionSkipped(key, f"{in_words(error):.200}", total))

    def emit(self, stack: object, event: Event) -> None:
        """Queue an event of a pool, or of the whole node (None). The kernel dispatches it later in this step."""
        self.events.append((stack, event))

    def report(self, event: Event) -> None:
        """As `emit` for the whole node, but quicker if only observers want the event."""
        if type(event) in self.subscribed:
            self.events.append((None, event))
        else:
            self.actions.append(Occurrence(self.now_ns, self.id, "", event))

    def notify(self, pool: PoolId, event: Event) -> None:
        """Pass an event to observers only. `pool` is empty if the event is about the whole node."""
        self.actions.append(Occurrence(self.now_ns, self.id, pool, event))

    def review_by(self, due_ns: int) -> None:
        """Schedule a check of the summary for the pool above, at `due_ns` at the latest."""
        if due_ns < self.review_ns:
            self.review_ns = due_ns
            self.on_topology()

    def set_phase(self, phase: str, reason: str = "") -> None:
        if phase != self.phase:
            self.phase = phase
            self.emit(None, NodeStateChanged(phase, reason))

    def announce(self, above: int = 0) -> None:
        """Raise the incarnation, also past `above`, and publish this node's record in every pool."""
        self.incarnation = max(self.incarnation, above) + 1
        for stack in self._lowest_first:
            stack.introduce()

    def tell(self, to: Iterable[Address | Endpoint], message: Struct) -> None:
        """Send a control message on the membership plane, by stream."""
        self.send(to, CONTROL_CHANNEL, "membership", message)

    def send(
        self, to: Iterable[Address | Endpoint], channel: int, plane: Plane, message: Struct, lane: Lane = "stream"
    ) -> None:
        """Send a message of the kernel or a feature to node addresses or connections."""
        endpoints = [each if isinstance(each, Endpoint) else endpoint_of(each, plane) for each in to]
        if endpoints:
            self.send_to(tuple(endpoints), channel, plane, message, lane)

    def send_to(
        self, to: tuple[Endpoint, ...], channel: int, plane: Plane, message: Struct, lane: Lane = "stream"
    ) -> None:
        """Send a message to endpoints. One over the frame limit is dropped and counted."""
        frame = encode_fields((WIRE_VERSION, channel, self.id, message))
        if len(frame) > FRAME_BYTES_MAX:
            self.count("mpreg_frames_dropped_total", plane=plane, reason="oversized")
            self.exceeded("FRAME_BYTES_MAX")
            return
        if lane == "datagram" and not (self.settings.sends_datagrams and self.paths.by_stream.isdisjoint(to)):
            lane = "stream"
        if plane != self.sender_plane and to == (self.sender,):  # a reply uses the request's connection
            plane = self.sender_plane or plane
        self.actions.append(Transmit(to, plane, lane, frame))

    # pools

    def on_goodbye(self, source: NodeId, goodbye: Goodbye) -> None:
        """Merge the last record of a member that leaves, and gossip it."""
        stack, member = self.stacks.get(goodbye.pool), goodbye.member
        if stack is not None and member.id == source and member.status == "left":
            stack.take(member, "goodbye")

    def upper_stack(self) -> PoolStack | None:
        """The pool that the node joins through another, once it is in it."""
        return self.stack_of(self.upper)

    def stack_of(self, tier: PoolTier | None) -> PoolStack | None:
        """This node's pool of a tier, if it is in one and stays."""
        for stack in self.stacks.values():
            if stack.tier == tier and not stack.is_leaving:
                return stack
        return None

    def change(self, tier: PoolTier, part: StrategyBinding) -> None:
        """Apply new options to a strategy of the pool of a tier, unless the pool has swapped that family."""
        if (stack := self.stack_of(tier)) is not None and (tier, part.family) not in self.swapped:
            stack.leading(part.family).change(part)

    def own_pool(self) -> PoolStack | None:
        """The pool meant by scope `pool`: the one this node leads, else the one it is in."""
        return self._lowest_first[0] if self._lowest_first else None

    def lowest_first(self) -> tuple[PoolStack, ...]:
        """The pools, from the lowest tier up."""
        return self._lowest_first

    def set_stacks(self, stacks: Iterable[PoolStack]) -> None:
        """Replace the set of pools that the node is in."""
        self._lowest_first = tuple(sorted(stacks, key=lambda stack: TIERS.index(stack.tier), reverse=True))
        self.stacks = {stack.pool: stack for stack in self._lowest_first}
        self.deciding = self.stacks | ({self.retained.pool: self.retained} if self.retained is not None else {})

    def has_peers(self) -> bool:
        """True if a pool has another member that has not left. Until the node knows one, its journal decides."""
        others = [entry.member for stack in self._lowest_first for entry in stack.table if entry.member.id != self.id]
        return any(member.status != "left" for member in others) if others else self.remembered.has_peers

    def is_standalone(self) -> bool:
        """True if the node neither has peers nor is configured to look for any."""
        return self.home_address is None and not self.settings.seeds and not self.has_peers()

    def is_time_confirmed(self) -> bool:
        """True if a majority vouched for `wall_ms`, or if there is no other node. Else nothing may expire by it."""
        return self.has_majority_time or self.is_standalone()

    def address_of(self, node: NodeId) -> Address | None:
        """Return the address of a member, also of the pool that this node left last: a reply may still go there."""
        member = self.member(node)
        return member.address if member is not None else self.former.get(node)

    def members_at(self, endpoint: Endpoint) -> list[tuple[PoolStack, Member]]:
        """The members that listen at an endpoint, with the pool in which they are."""
        found = []
        for stack in self._lowest_first:
            for entry in stack.table:
                address = entry.member.address
                if address.host == endpoint.host and endpoint.port in (
                    address.gossip, address.membership, address.consensus, address.routing
                ):  # fmt: skip
                    found.append((stack, entry.member))
        return found

    def is_routed_at(self, node: NodeId, endpoint: Endpoint) -> bool:
        """True if an endpoint is the routing port of a member."""
        address = self.address_of(node)
        return address is not None and (address.host, address.routing) == endpoint

    def summaries(self) -> dict[NodeId, HubSummary]:
        """The summary of each hub known here, the lowest pool's first.

        If several pools have one, the pool that the hub is a member of knows best, unless the hub has left that pool.
        """
        known: dict[NodeId, HubSummary] = {}
        for stack in self._lowest_first:
            for name, hub in sorted(stack.summaries.items()):
                is_member = stack.table.get(name) is not None
                if hub.status == "left" and (name in known or not is_member):
                    continue
                if name not in known or known[name].status == "left" or is_member:
                    known[name] = hub
        return known

    def known_nodes(self) -> tuple[set[NodeId], set[NodeId]]:
        """The nodes in this node's pools and below hubs: those that are present, and those that failed.

        Nodes move. If a node is present in one pool or below one hub, it did not fail, whatever others remember of it.
        """
        hubs = [hub for hub in self.summaries().values() if hub.status != "left"]
        present, failed = nodes_below(hubs)
        for hub in hubs:
            (present if hub.is_present else failed).add(hub.hub)
        for stack in self.lowest_first():
            present.update(member.id for member in stack.table.present())
            failed.update(entry.member.id for entry in stack.table if entry.member.status == "failed")
        return present, failed - present

    def member(self, node: NodeId) -> Member | None:
        """The record of a member. If several pools have one, the best status wins, because nodes move."""
        found: Member | None = None
        for stack in self.stacks.values():
            member = stack.table.member(node)
            if member is not None and (found is None or GRAVITY[member.status] < GRAVITY[found.status]):
                found = member
        return found
