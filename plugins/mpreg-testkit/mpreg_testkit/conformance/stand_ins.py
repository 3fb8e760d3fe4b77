"""Strategies as simple as their contracts allow. In the kit they stand for the families that are not under test."""

import re
from collections import deque
from collections.abc import Sequence
from typing import Any, Literal

import msgspec
from msgspec import Struct

from mpreg_core import (
    FRAME_BYTES_MAX,
    NOTHING,
    NS_PER_MS,
    NS_PER_S,
    BalancerCandidate,
    BalancerContext,
    BalancerRequest,
    ConsensusContext,
    ConsensusSpec,
    Decided,
    Delivered,
    Destination,
    Effect,
    Effects,
    Emit,
    Evidence,
    FailureDetectorSpec,
    Forward,
    GatewayContext,
    GatewayRequest,
    GatewayResponse,
    GossipContext,
    GossipSpec,
    Item,
    Local,
    Member,
    NodeId,
    Persist,
    Policy,
    Proposal,
    ProposalView,
    ReadDone,
    Refuse,
    RoundTrip,
    Route,
    RouteResult,
    RouterSpec,
    Send,
    StrategyContext,
    Target,
    Verdict,
    View,
    Voters,
)


class NoOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Nothing to set."""


class Watching(Struct, frozen=True):
    """How many others it knows."""

    known: int


class Beat(Struct, frozen=True, array_like=True, tag=1):
    """I live, or: yes, I do."""

    answer: bool


class Heartbeats:
    """Heartbeats once a second. A member fails after eight seconds of silence, or at once if its host refuses."""

    silence_ns = 8 * NS_PER_S

    def __init__(self, context: StrategyContext, options: NoOptions) -> None:
        self.me = context.me.id
        self.members: dict[NodeId, Member] = {}
        self.heard_ns: dict[NodeId, int] = {}
        self.sent_ns = context.now_ns
        self.due_ns = context.now_ns + NS_PER_S

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        for member in members:
            if member.status == "left":
                self.members.pop(member.id, None)
                self.heard_ns.pop(member.id, None)
            elif member.id != self.me:
                if member.status == "alive" and self.members.get(member.id) != member:
                    self.heard_ns[member.id] = now_ns
                self.members[member.id] = member
        return NOTHING

    def on_message(self, now_ns: int, sender: NodeId, message: Beat) -> Effects:
        member = self.members.get(sender)
        if member is None:
            return NOTHING
        self.heard_ns[sender] = now_ns
        effects: list[Effect] = [] if message.answer else [Send((sender,), Beat(True))]
        if member.status == "failed":
            effects.append(Emit(Verdict(sender, "alive", member.incarnation, "beat")))
        return [*effects, Emit(RoundTrip(sender, now_ns - self.sent_ns))] if message.answer else effects

    def on_evidence(self, now_ns: int, peer: NodeId, evidence: Evidence) -> Effects:
        member = self.members.get(peer)
        if evidence == "refused" and member is not None and member.status != "failed":
            return [Emit(Verdict(peer, "failed", member.incarnation, "refused", self.me))]
        return NOTHING

    def on_deadline(self, now_ns: int) -> Effects:
        late_ns = max(0, now_ns - self.due_ns)
        if late_ns > NS_PER_S:  # this process was paused: the silence was its own
            self.heard_ns = dict.fromkeys(self.heard_ns, now_ns)
        self.sent_ns, self.due_ns = now_ns, now_ns + NS_PER_S
        peers = tuple(sorted(self.members))
        effects: list[Effect] = [Send(peers, Beat(False))] if peers else []
        for node in peers:
            member = self.members[node]
            if member.status != "failed" and now_ns - self.heard_ns.get(node, now_ns) > self.silence_ns:
                effects.append(Emit(Verdict(node, "failed", member.incarnation, "silence", self.me)))
        return effects

    def next_deadline(self) -> int | None:
        return self.due_ns

    def on_leave(self, now_ns: int) -> Effects:
        return NOTHING

    def snapshot(self) -> Struct:
        return Watching(len(self.members))


class Told(Struct, frozen=True, array_like=True, tag=1):
    """Items, and how many nodes they passed."""

    items: tuple[Item, ...]
    hops: int


class Rumours:
    """Pushes new items to a few random members. Each second, sends one member all items and recent messages."""

    fanout = 4

    def __init__(self, context: GossipContext, options: NoOptions) -> None:
        self.context = context
        self.peers: list[NodeId] = []
        self.passed: deque[Item] = deque(maxlen=64)  # messages: the replica does not keep them
        self.due_ns = context.now_ns + NS_PER_S
        self.keys: list[str] = []  # what the replica held when its digest was `listed`
        self.listed = 0

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        for member in members:
            if member.status in ("alive", "suspect") and member.id != self.context.me.id:
                self.peers = sorted({*self.peers, member.id})
            elif member.status == "left":
                self.peers = [peer for peer in self.peers if peer != member.id]
        return NOTHING

    def on_publish(self, now_ns: int, item: Item) -> Effects:
        return self._tell((item,), 1, "")

    def on_message(self, now_ns: int, sender: NodeId, message: Told) -> Effects:
        news = tuple(item for item in message.items if self.context.replica.is_news(item))
        hops = message.hops
        emits = [
            Emit(Delivered(i.key, i.stamp, i.payload, i.origin, i.born_ms, hops, i.kept, i.priority)) for i in news
        ]
        return [*emits, *self._tell(news, hops + 1, sender)]

    def _tell(self, items: tuple[Item, ...], hops: int, sender: NodeId) -> Effects:
        self.passed.extend(item for item in items if not item.kept)
        others = [peer for peer in self.peers if peer != sender]
        chosen = self.context.rng.sample(others, min(self.fanout, len(others)))
        return [Send(tuple(chosen), Told(items, min(hops, 1000)), "stream")] if items and chosen else NOTHING

    def on_round_trip(self, now_ns: int, peer: NodeId, rtt_ns: int) -> Effects:
        return NOTHING

    def on_deadline(self, now_ns: int) -> Effects:
        self.due_ns = now_ns + NS_PER_S
        parts = self._parts([*self._held(), *self.passed])
        if not self.peers or not parts:
            return NOTHING
        peer = self.context.rng.choice(self.peers)
        return [Send((peer,), Told(tuple(part), 1), "stream") for part in parts]

    def _parts(self, items: Sequence[Item]) -> list[list[Item]]:
        """Lists of items that each fit into one frame: a larger message cannot be sent."""
        parts: list[list[Item]] = []
        room = 0
        for item in items:
            size = len(item.payload) + 1024  # the rest of an item is shorter than that
            if size > room:
                parts.append([])
                room = FRAME_BYTES_MAX - 2048
            parts[-1].append(item)
            room -= size
        return parts

    def _held(self) -> list[Item]:
        replica = self.context.replica
        if self.listed != (root := replica.root()):  # to look through all leaves takes long
            self.listed = root
            self.keys = [
                key
                for branch, held in enumerate(replica.branches())
                if held
                for leaf, digest in enumerate(replica.leaves(branch))
                if digest
                for key in replica.stamps(branch, leaf)
            ]
        return [item for key in self.keys if (item := replica.get(key)) is not None]

    def next_deadline(self) -> int | None:
        return self.due_ns

    def on_leave(self, now_ns: int) -> Effects:
        return NOTHING

    def snapshot(self) -> Struct:
        return Watching(len(self.peers))


class Decree(Struct, frozen=True, array_like=True, tag=1):
    """A proposal on its way to the dictator (index 0), or decided; `late` if it came too late for its place."""

    proposal: Proposal
    index: int
    late: bool = False


class Dictator:
    """The first voter decides. Enough for a pool that needs decisions, no consensus protocol: it survives nothing."""

    def __init__(self, context: ConsensusContext, options: NoOptions) -> None:
        self.me = context.me.id
        self.wanted = Voters(0, ())
        self.newest: dict[str, int] = {}  # key -> the index of its last decision
        for record in context.records:
            decree = msgspec.msgpack.decode(record, type=Decree)
            self.newest[decree.proposal.key] = decree.index
        self.index = len(context.records)

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        return NOTHING

    def on_voters(self, now_ns: int, voters: Voters) -> Effects:
        self.wanted = voters
        return NOTHING

    def voters(self) -> Sequence[NodeId]:
        return self.wanted.ids

    def forgetful(self) -> Sequence[NodeId]:
        return ()

    def may_leave(self) -> bool:
        return True

    def on_proposal(self, now_ns: int, proposal: Proposal) -> Effects:
        if not self.wanted.ids or self.wanted.ids[0] == self.me:
            return self._decide(proposal)
        return [Send((self.wanted.ids[0],), Decree(proposal, 0), "stream")]

    def _decide(self, proposal: Proposal) -> Effects:
        newest = self.newest.get(proposal.key, 0)
        if proposal.after is not None and proposal.after < newest:
            late = Decree(proposal, newest, late=True)
            return [self._emit(late)] if proposal.proposer == self.me else [Send((proposal.proposer,), late, "stream")]
        self.index += 1
        self.newest[proposal.key] = max(newest, proposal.above) + 1
        decree = Decree(proposal, self.newest[proposal.key])
        others = tuple(voter for voter in self.wanted.ids if voter != self.me)
        told: list[Effect] = [Send(others, decree, "stream")] if others else []
        return [Persist(self.index, msgspec.msgpack.encode(decree)), *told, self._emit(decree)]

    def _emit(self, decree: Decree) -> Emit:
        made = decree.proposal
        status: Literal["committed", "rejected"] = "rejected" if decree.late else "committed"
        return Emit(Decided(made.id, made.key, made.value, made.proposer, status, {}, decree.index))

    def on_message(self, now_ns: int, sender: NodeId, message: Decree) -> Effects:
        return [self._emit(message)] if message.index else self._decide(message.proposal)

    def on_vote(self, now_ns: int, proposal: str, yes: bool) -> Effects:
        return NOTHING

    def on_read(self, now_ns: int, read: str, timeout_ns: int) -> Effects:
        return [Emit(ReadDone(read, True))]

    def on_persisted(self, now_ns: int, token: int) -> Effects:
        return NOTHING

    def proposals(self) -> Sequence[ProposalView]:
        return ()

    def on_deadline(self, now_ns: int) -> Effects:
        return NOTHING

    def next_deadline(self) -> int | None:
        return None

    def on_leave(self, now_ns: int) -> Effects:
        return NOTHING

    def snapshot(self) -> Struct:
        return Watching(len(self.wanted.ids))


class Straight:
    """To the member itself, to the hub above it, to the hub of its region, else up."""

    def __init__(self, context: StrategyContext, options: NoOptions) -> None:
        self.view: View | None = None

    def on_view(self, now_ns: int, view: View) -> Effects:
        self.view = view
        return NOTHING

    def route(self, target: Target, avoid: frozenset[NodeId], policy: Policy) -> Route:
        view = self.view
        if view is None:
            return Refuse("nothing is known of the pool yet")
        if target.node == view.me:
            return Local()
        ways = [name for name in (target.node, target.hub) if name in view.members]
        ways += [hub for hub in sorted(view.below) if {target.node, target.hub} & view.below[hub]]
        ways += sorted(
            member.id
            for member in view.members.values()
            if view.tier == "global" and member.tier == "regional" and member.region == target.region
        )
        ways += [view.hub] if view.hub else []
        for way in ways:
            if way is not None and way not in avoid and way != view.me and way in view.members:
                return Forward(way, NS_PER_MS, "straight")
        return Refuse(f"no member of the {view.tier} pool has a route there")

    def on_outcome(self, now_ns: int, next_hop: NodeId, ok: bool, duration_ns: int) -> Effects:
        return NOTHING

    def on_message(self, now_ns: int, sender: NodeId, message: Any) -> Effects:
        return NOTHING

    def on_deadline(self, now_ns: int) -> Effects:
        return NOTHING

    def next_deadline(self) -> int | None:
        return None

    def on_leave(self, now_ns: int) -> Effects:
        return NOTHING

    def snapshot(self) -> Struct:
        return Watching(len(self.view.members) if self.view is not None else 0)


HEARTBEATS = FailureDetectorSpec(
    name="heartbeats",
    summary="Declares a member failed after a fixed silence.",
    options=NoOptions,
    messages=(Beat,),
    create=Heartbeats,
)
RUMOURS = GossipSpec(
    name="rumours",
    summary="Pushes updates to a few members, and syncs in full with one.",
    options=NoOptions,
    messages=(Told,),
    create=Rumours,
)
DICTATOR = ConsensusSpec(
    name="dictator", summary="The first voter decides.", options=NoOptions, messages=(Decree,), create=Dictator
)
STRAIGHT = RouterSpec(
    name="straight", summary="Routes directly, else to the parent hub.", options=NoOptions, create=Straight
)


class LeastBusy:
    """Sends each request to the candidate with the fewest calls for its weight. Distance counts as further calls."""

    calls_per_level = 4.0

    def __init__(self, context: BalancerContext, options: NoOptions) -> None:
        self.rng = context.rng

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | None:
        """Return a candidate with a free slot, or None to wait for the first slot that frees."""
        if request.key:
            return candidates[0]  # all nodes agree on the first one for a sticky key
        usable = [it for it in candidates if it.state != "full"]
        return min(usable, key=lambda it: (self.cost(it), self.rng.random()), default=None)

    def cost(self, candidate: BalancerCandidate) -> float:
        return (candidate.in_flight + candidate.level * self.calls_per_level) / candidate.weight

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """A waiting request with a higher priority goes first."""
        return -request.priority


class ByHeader:
    """Sends a request to the service that one of its headers names."""

    def __init__(self, context: GatewayContext, options: NoOptions) -> None:
        self.header = "x-service"

    def matches(self, request: GatewayRequest) -> bool:
        """Return True if the request is this route's. Else the gateway asks its next route."""
        return request.header(self.header) is not None

    def route(self, now_ns: int, request: GatewayRequest) -> RouteResult:
        """Return where it goes, or a response. After `ReadBody()`, this is called again with `request.body`."""
        service = request.header(self.header) or ""
        if not re.fullmatch(r"[a-z0-9-]{1,63}", service):
            return GatewayResponse(400, f"expected the name of a service in {self.header}\n".encode(), "text/plain")
        return Destination(service)
