"""The kernel of a node as one pure state machine: its pools, its position in the tree, and their strategies.

A driver (the anyio runtime or the simulator) passes in each input with the time, and executes the returned actions.
`next_deadline` is the latest time for the next call. Nothing here uses a clock, a socket or a disk.

The kernel knows no feature by name. `features/node_core.py` adds them.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace

from msgspec import Struct, msgpack, structs

from mpreg_core.api.identity import Identity
from mpreg_core.contracts.events import (
    Delivered,
    Event,
    LeaderChanged,
    MemberChanged,
    NodeStateChanged,
    PoolJoined,
    RoundTrip,
    Verdict,
)
from mpreg_core.contracts.failure_detector import Trouble
from mpreg_core.frames.codec import FrameError, decode_frame
from mpreg_core.ids import Lane, Plane, PoolId
from mpreg_core.limits import EVENTS_PER_STEP_MAX, WIRING_ROUNDS_MAX
from mpreg_core.names import Endpoint, pool_id
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.kernel.actions import Action
from mpreg_node.kernel.bindings import NODE_JOURNAL, PersistentState
from mpreg_node.kernel.events import KernelEvent, NodeIdentified, PositionChanged, VotersDue
from mpreg_node.kernel.feature import CONTROL, Feature, OnEvent, OnFrame
from mpreg_node.kernel.frames import Goodbye, Hello, Mark, MarkEcho, PoolKeys, Refused, Welcome
from mpreg_node.kernel.hierarchy.admission import Admission
from mpreg_node.kernel.hierarchy.founding import Founder
from mpreg_node.kernel.hierarchy.join import Joiner
from mpreg_node.kernel.hierarchy.uplink import Uplink
from mpreg_node.kernel.ingress import Ingress
from mpreg_node.kernel.pacer import Pacer
from mpreg_node.kernel.pool_keys import DatagramVerifier
from mpreg_node.kernel.pool_stack import MEMBER, PoolStack
from mpreg_node.kernel.pools import VOTERS_REMEMBERED, Pools
from mpreg_node.kernel.state import IMPOSTOR, NodeState
from mpreg_node.kernel.timers import Round, Scheduler
from mpreg_node.kernel.topics import Topic, Topics
from mpreg_node.kernel.witness import WITNESS, Witness

STILL_NS = 3 * NS_PER_S // 2  # a node that runs has a step each second
REMEMBER_NS = 10 * NS_PER_S
FAILED_NS = NS_PER_S
"""Delay before a member's failure is persisted. Many members may fail together."""


class Kernel:
    """A node without features. A method that takes `now_ns` is one step: it returns the step's actions, in order.

    `was_refused` is true if the last frames were all dropped: then no deadline has changed.
    """

    def __init__(self, state: NodeState) -> None:
        self.state = state
        self.topics = Topics(state)
        self.pools = Pools(state, self.topics, self._entered, self._drain_events)
        self.uplink = Uplink(state)
        self.joining = Joiner(state, self.pools, self.uplink, self._attached)
        self._founder = Founder(state, self.pools, self.uplink, self.joining)
        self.pacer = Pacer(state)
        self.admission = Admission(state, self.uplink, self.joining.book, self.pacer)
        self.sealing = DatagramVerifier(state)
        self.witness = Witness(state)
        self._persist_round = Round(state, lambda: REMEMBER_NS, self._persist)
        self._voter_round = Round(state, lambda: NEVER_NS, self._set_voters)
        self._timers = Scheduler(state)
        self._timers.add(
            (self.joining, self._persist_round, self._voter_round, self.witness, self.pacer, self._founder)
        )
        self._timers.add((Round(state, lambda: state.settings.cleanup_ns, self._clean),))
        self._features: list[Feature] = []
        self._at_end: list[Callable[[], object]] = []
        self._events: defaultdict[type[Event], list[OnEvent]] = defaultdict(list)
        self._ingress = Ingress(state, self.pools, self.sealing)
        self._remembered = state.remembered
        self.was_refused = False
        self._wire(self._own_events().items())
        self._ingress.add({CONTROL: self._own_frames(), WITNESS: self.witness.frames})
        self.topics.add({MEMBER: Topic(PoolStack.take_item, PoolStack.would_take)})

    def add(self, feature: Feature) -> None:
        """Register a feature. Features receive an event in the order in which they were added."""
        self._features.append(feature)
        self._wire(feature.events.items())
        self._ingress.add(feature.frames, feature.datagrams)
        self.topics.add(feature.items)
        self._timers.add(feature.timed)
        if feature.at_end is not None:
            self._at_end.append(feature.at_end)

    def _wire(self, events: Iterable[tuple[type[Event], OnEvent]]) -> None:
        for kind, handler in events:
            self._events[kind].append(handler)
            self.state.subscribed.add(kind)

    def _own_events(self) -> Mapping[type[Event], OnEvent]:
        """Return the kernel's event handlers."""
        return {
            Verdict: PoolStack.on_verdict,
            RoundTrip: PoolStack.on_round_trip,
            Delivered: self.topics.on_delivered,
            MemberChanged: self._on_member,
            PoolJoined: lambda stack, _: self.pools.recall(stack),
            LeaderChanged: PoolStack.on_leader,
            NodeStateChanged: lambda _, event: self._persist_round.hurry(),
            VotersDue: lambda _, event: self._voter_round.hurry(event.due_ns),
            NodeIdentified: self._on_identified,
            PositionChanged: lambda stack, _: self.witness.on_engine(stack),
        }

    def _on_identified(self, _: None, event: NodeIdentified) -> None:
        self._founder.named.on_identified(event.here)
        self._founder.hurry()

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        self.joining.on_member(stack, event)
        self._founder.hurry()
        self.witness.on_member(stack)
        self.pacer.on_member(event)
        if not self._remembered.has_peers:
            self._persist_round.hurry()
        is_hub_news = event.member.tier != "cluster" and {event.previous, event.member.status} & {
            None,
            "failed",
            "left",
        }
        if is_hub_news or event.change == "failed" or (event.previous, event.change) == ("failed", "left"):
            self._persist_round.hurry(self.state.now_ns + FAILED_NS)
        if event.change in ("joined", "left") and len(stack.table) <= VOTERS_REMEMBERED:
            voters, failed, rosters = self.pools.voters(), self.pools.failed(), self.pools.rosters()
            self._remember(structs.replace(self._remembered, voters=voters, failed=failed, rosters=rosters))

    def _own_frames(self) -> Mapping[type[Struct], OnFrame]:
        """Return the kernel's handlers of control messages."""
        return {
            Hello: lambda source, endpoint, hello: self.admission.on_hello(hello),
            Welcome: lambda source, endpoint, welcome: self.joining.on_welcome(source, endpoint, welcome),
            Refused: lambda source, endpoint, refused: self.joining.on_refused(source, refused),
            Goodbye: lambda source, endpoint, goodbye: self.state.on_goodbye(source, goodbye),
            PoolKeys: lambda source, endpoint, told: self.sealing.on_keys(source, endpoint, told),
            Mark: lambda source, endpoint, mark: self.pacer.on_mark(endpoint, mark),
            MarkEcho: lambda source, endpoint, echo: self.pacer.on_echo(source, echo),
        }

    # lifecycle

    def start(self, now_ns: int, wall_offset_ns: int) -> list[Action]:
        """Lead the pool below, and join the one above. `wall_offset_ns` added to `now_ns` is the wall clock."""
        state = self.step(now_ns)
        state.wall_offset_ns = state.system_offset_ns = wall_offset_ns
        self.witness.start()
        self._start_features()
        state.incarnation += 1
        settings = state.settings
        lower = state.lower
        self._founder.prepare()
        if lower is not None:
            self.pools.enter(pool_id(lower, settings.region if lower == "regional" else settings.id), lower)
        if settings.tier == "global" and not state.stands_by:
            self.pools.enter("global", "global")
        self._founder.start()
        self.joining.start()
        self._persist()
        self._timers.reschedule_all()
        return self.finish()

    def _start_features(self) -> None:
        for feature in self._features:
            feature.start()

    def drain(self, now_ns: int) -> list[Action]:
        """Refuse new requests, and announce that so that others send none."""
        state = self.step(now_ns)
        if not state.draining:
            state.set_phase("draining")
            state.announce()
        return self.finish()

    def resume(self, now_ns: int) -> list[Action]:
        """Undo a drain."""
        state = self.step(now_ns)
        if state.phase == "draining":
            state.set_phase("ready" if self.uplink.attached() or not self.joining.needed else "joining")
            state.announce()
        return self.finish()

    def leave(self, now_ns: int) -> list[Action]:
        """Announce the departure to every pool. Afterwards the node only waits until it `may_stop`."""
        state = self.step(now_ns)
        state.set_phase("stopped")
        self.pacer.flush()
        for stack in state.lowest_first():
            stack.say_goodbye()
            self._drain_events()
            stack.vote_only()
        return self.finish()

    def may_stop(self) -> bool:
        """After `leave`: false while the other voters of an engine still need this node's vote."""
        return all(stack.may_leave() for stack in self.state.lowest_first())

    # inputs

    def on_frames(
        self,
        now_ns: int,
        plane: Plane,
        source: Endpoint,
        frames: Sequence[bytes],
        lane: Lane = "stream",
        identity: Identity | None = None,
    ) -> list[Action]:
        """Frames came in on a plane's port. `identity` is the owner of the certificate that came with them."""
        state = self.step(now_ns)
        state.shown, state.sender, state.sender_plane = identity, source, plane if lane == "stream" else None
        refused: dict[tuple[str, str], int] = {}  # why -> how many
        take = self._ingress.receiver(plane, lane, frames)
        for frame in frames:
            try:
                take(plane, source, frame)
            except FrameError as error:
                why = error.code, error.detail if error.code == IMPOSTOR else ""
                refused[why] = refused.get(why, 0) + 1
            except Exception as error:
                self.state.core_errors.add(f"a frame on the {plane} port", error, f"sent from {source}")
            if state.events:
                self._drain_events()
        self.was_refused = not frames
        if refused:
            for (reason, detail), count in refused.items():
                state.drop(plane, reason, source, count, detail)
            self.was_refused = sum(refused.values()) == len(frames)
        state.sender = None
        return self.finish()

    def on_closed(self, now_ns: int, source: Endpoint, plane: Plane = "routing") -> list[Action]:
        """A connection to a plane is gone. Only those of the routing plane have clients."""
        self.step(now_ns)
        if plane == "routing":
            self._notify_features("the end of a connection", lambda feature: feature.on_closed(source))
        return self.finish()

    def on_dropped(
        self, now_ns: int, plane: Plane, reason: str, source: Endpoint, count: int, detail: str = ""
    ) -> list[Action]:
        """The transport dropped frames before they came here."""
        self.step(now_ns)
        self.state.drop(plane, reason, source, count, detail)
        return self.finish()

    def on_evidence(self, now_ns: int, endpoint: Endpoint, evidence: Trouble) -> list[Action]:
        """Pass a transport error to the detectors of the pools with a member at the endpoint, and to the features."""
        state = self.step(now_ns)
        for stack, member in state.members_at(endpoint):
            stack.detector.call("on_evidence", member.id, evidence)
        self._notify_features("a peer that cannot be reached", lambda feature: feature.on_unreachable(endpoint))
        return self.finish()

    def on_unsent(self, now_ns: int, to: Endpoint, frame: bytes, why: str = "") -> list[Action]:
        """A frame of this node was dropped: its endpoint is unreachable, as `why` says, or its outbox is full."""
        self.step(now_ns)
        envelope = decode_frame(frame)  # this node made it
        self._notify_features("a frame for a full send buffer", lambda feature: feature.on_unsent(to, envelope, why))
        return self.finish()

    def on_deadline(self, now_ns: int) -> list[Action]:
        """Run the timers that are due."""
        self.step(now_ns)
        self._timers.on_deadline()
        return self.finish()

    def next_deadline(self) -> int:
        """Return the latest time for the next call of `on_deadline`."""
        return self._timers.next_deadline()

    def on_persisted(self, now_ns: int, journal: str, token: int) -> list[Action]:
        """A record is durable."""
        state = self.step(now_ns)
        state.persisted.append((journal, token))
        state.writes.on_durable(state.now_ns, journal, token)
        return self.finish()

    def on_refused(self, now_ns: int, journal: str) -> list[Action]:
        """A journal refuses all records until it gets a checkpoint. An engine makes its checkpoints itself."""
        self.step(now_ns).journal(journal).wants_all = True
        self._timers.reschedule_all()  # the journal's owner may write it from a timer
        return self.finish()

    def on_answer(self, now_ns: int, pool: PoolId, answer: Struct) -> list[Action]:
        """Pass a response of its companion to a pool's consensus engine."""
        stack = self.step(now_ns).stacks.get(pool)
        if stack is not None and stack.consensus.part.companion is not None:
            stack.consensus.call("on_answer", answer)
        return self.finish()

    def on_resolved(self, now_ns: int, host: str, addresses: Sequence[str], error: str = "") -> list[Action]:
        """A name has these IP addresses now. If it has none, `error` says why."""
        self.step(now_ns)
        self.joining.on_resolved(host, tuple(addresses), error)
        self._founder.hurry()
        return self.finish()

    def on_address(self, now_ns: int, host: str, doubt: str = "") -> list[Action]:
        """Advertise another host. `doubt` says why other machines may be unable to use it."""
        state = self.step(now_ns)
        before = state.settings.address
        state.settings = replace(state.settings, address=structs.replace(before, host=host), address_doubt=doubt)
        if host != before.host and state.phase != "stopped":
            state.announce()
            state.review_by(now_ns)
            self.joining.hurry()
        return self.finish()

    # a step

    def step(self, now_ns: int) -> NodeState:
        """Begin a step. For a command: call a feature, then `finish`."""
        state = self.state
        if now_ns > state.now_ns:
            if now_ns > state.now_ns + STILL_NS:
                state.woke_ns = now_ns
            state.now_ns = now_ns
        return state

    def finish(self) -> list[Action]:
        """End a step: dispatch its events, run the callbacks of durable records, and return its actions in order."""
        state = self.state
        if state.events:
            self._drain_events()
        while state.persisted:
            journal, token = state.persisted.popleft()
            for act in state.journal(journal).persisted(token):
                state.core_errors.attempt("records that are on the disk", act)
            if state.events:
                self._drain_events()
        for act in self._at_end:
            try:
                act()
            except Exception as error:
                state.core_errors.add("the end of a step", error)
        actions, state.actions = state.actions, []
        return actions

    def _drain_events(self) -> None:
        """Dispatch the queued events in rounds. A bound cuts off handlers that trigger each other for ever.

        It counts only events that cause others, and grows with those that are queued now: an engine may report a whole
        snapshot at once, and one restore may remove all keys.
        """
        events = self.state.events
        left = EVENTS_PER_STEP_MAX + WIRING_ROUNDS_MAX * len(events)
        for _ in range(WIRING_ROUNDS_MAX):
            for _ in range(len(events)):
                if not (queued := len(events)) or not left:  # a handler may leave a pool, which drains the queue
                    break
                self._on_event(*events.popleft())
                left -= len(events) >= queued
            if not events:
                return
        self.state.count("mpreg_events_cut_off_total", len(events))
        self.state.exceeded("WIRING_ROUNDS_MAX" if left else "EVENTS_PER_STEP_MAX", len(events))
        events.clear()

    def _on_event(self, stack: PoolStack | None, event: Event) -> None:
        if not isinstance(event, KernelEvent):
            self.state.notify(stack.pool if stack is not None else "", event)
        for handler in self._events.get(type(event), ()):
            try:
                handler(stack, event)
            except Exception as error:  # the other handlers must still run
                self.state.core_errors.add(f"the event {type(event).__name__}", error)

    def _notify_features(self, work: str, callback: Callable[[Feature], None]) -> None:
        """Call each feature, also if another one raises."""
        for feature in self._features:
            self.state.core_errors.attempt(work, callback, feature)

    def _entered(self, stack: PoolStack) -> None:
        self._notify_features("a new pool", lambda feature: feature.on_pool(stack))

    def _attached(self, stack: PoolStack) -> None:
        self._notify_features("a new hub", lambda feature: feature.on_hub(stack))

    def _set_voters(self) -> None:
        for stack in self.state.lowest_first():
            stack.fail_absent()
            stack.set_voters()

    # bounds

    def _clean(self) -> None:
        """Reap the members that are long gone, and let the features collect garbage."""
        self.pools.reap()
        self.witness.clean()
        self._notify_features("cleaning up", lambda feature: feature.clean())

    def _persist(self) -> None:
        """Write the `PersistentState`, if it has changed."""
        keys = {stack.pool: stack.keys for stack in self.state.lowest_first()}
        hubs, failed = self.joining.book.remember(), self.pools.failed()
        scopes = self.state.remembered.data_scope, self.state.hub_scope
        has_peers, voters = self.state.has_peers(), self.pools.voters()
        known = PersistentState(self.state.incarnation, hubs, keys, failed, has_peers, *scopes, voters)
        self._remember(structs.replace(known, rosters=self.pools.rosters()))

    def _remember(self, known: PersistentState) -> None:
        if known != self._remembered:
            self._remembered = known
            record = msgpack.encode(known)
            self.state.journal(NODE_JOURNAL).append(record, checkpoint=True)
