"""The SWIM failure detector: probe directly, then indirectly; suspect a member before declaring it dead.

    tick          ping the next member of the round
    + timeout     no ack: indirect probe by `indirect_checks` helpers, and a ping by stream (datagrams may be blocked)
    + timeout     still none: suspect it, say so on every message to it, and ask others to confirm
    suspicion     it refutes with a higher incarnation, or the suspicion timer expires and it is declared dead

Das, Gupta, Motivala: SWIM (DSN 2002); Dadgar, Phillips, Currey: Lifeguard (arXiv 1707.00788). Two additions: evidence
from the operating system (a refused port proves that a process died; see `watch_connections`), and slow probes of
failed members, so that partitions heal.

In a pool of n without message loss, the first member detects a crash after 1.6 intervals on average. It is declared
dead at the latest after (2n - 3) * probe_interval + 2 * probe_timeout + suspicion_timeout. A node with poor local
health takes up to `awareness_max` times longer.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct

from mpreg_core import NOTHING, Effect, Effects, Evidence, Lane, Member, NodeId, Send, StrategyContext, ns
from mpreg_core.toolbox import PauseGuard, Timers
from mpreg_detector_swim.awareness import Awareness
from mpreg_detector_swim.member_states import MemberStates, Peer
from mpreg_detector_swim.messages import (
    ALIVE,
    FAILED,
    SUSPECT,
    Ack,
    Nack,
    News,
    NotMe,
    Ping,
    PingRequest,
    SwimMessage,
    Update,
)
from mpreg_detector_swim.options import SwimOptions
from mpreg_detector_swim.prober import HEAL_INTERVALS, SWEEP_FROM, Prober
from mpreg_detector_swim.probes import RELAYS_MAX, Counts, Relay
from mpreg_detector_swim.watch_connections import WatchConnections

NACK_AT = 0.8
"""A helper sends its nack after this share of the timeout, so that it arrives before the requester gives up."""

REFUTE_TO_MAX = 32
"""Limit on the members that get a refutation directly. The others learn it by gossip."""


class SwimSnapshot(Struct, frozen=True):
    """Status for operators. `awareness` is 0 on a healthy node; `quiet` is true just after a process pause."""

    present: int
    suspects: int
    failed: int
    awareness: int
    quiet: bool
    probes_open: int
    relays_open: int
    timers: int
    updates_queued: int
    suspicions: int
    withdrawn: int
    convictions: int
    stale: int
    counts: dict[str, int]


class Swim:
    """The `swim` detector: dispatches inputs, acks pings, refutes suspicions and relays indirect probes."""

    def __init__(self, context: StrategyContext, options: SwimOptions) -> None:
        rng, now_ns = context.rng, context.now_ns
        interval_ns = ns(options.probe_interval)
        self._me = context.me.id
        self._nack_after_ns = max(1, round(NACK_AT * ns(options.probe_timeout)))
        self._now_ns = now_ns
        self._out: list[Effect] = []
        self._timers = Timers[tuple[str, str | int]]()
        self._guard = PauseGuard(interval_ns, now_ns)
        self._awareness = Awareness(options.awareness_max)
        self._counts = Counts()
        self._states = MemberStates(context.me, options, self._timers, rng, self._guard, self._out)
        self._prober = Prober(
            options,
            self._states,
            self._timers,
            self._guard,
            self._awareness,
            self._counts,
            self._next_seq,
            self._out,
        )
        self._watch_connections = WatchConnections(self._me, self._timers, self._out)
        self._relays: dict[int, Relay] = {}
        self._seq = rng.getrandbits(32)  # so that an ack for an earlier process run matches nothing
        self._refute_to: list[NodeId] = []  # members that suspect this node and await its refutation
        self._suspected_incarnation = -1  # the highest at which this node was suspected
        # Nodes that start together do not probe together.
        self._timers.set(("tick", 0), now_ns + rng.randrange(interval_ns))
        self._timers.set(("heal", 0), now_ns + rng.randrange(HEAL_INTERVALS * interval_ns))
        self._timer_handlers: dict[str, Callable[[int, int], None]] = {
            "tick": lambda now_ns, _: self._prober.on_tick(now_ns),
            "heal": lambda now_ns, _: self._prober.on_heal_tick(now_ns),
            "indirect": self._prober.on_direct_timeout,
            "probe": self._prober.on_probe_timeout,
            "confirm": self._prober.on_confirm_again,
            "relay": self._on_relay_timeout,
            "watch": lambda now_ns, _: self._watch_connections.on_due(now_ns, self._states.present),
        }

    # inputs

    def on_message(self, now_ns: int, sender: NodeId, message: SwimMessage) -> Effects:
        """Handle a message and its piggybacked updates. Messages of non-members are dropped and counted."""
        self._begin(now_ns)
        peer = self._states.peers.get(sender)
        if peer is None:
            self._counts.strangers += 1
        elif isinstance(message, Ping):
            self._on_ping(peer, message)
        elif isinstance(message, Ack):
            self._on_ack(peer, message)
        elif isinstance(message, PingRequest):
            self._on_ping_request(peer, message)
        elif isinstance(message, Nack):
            self._prober.on_nack(sender, message.seq)
        elif isinstance(message, NotMe):
            self._prober.on_not_me(now_ns, sender, message.seq)
        else:
            self._on_news(peer, message)
        return self._end()

    def on_deadline(self, now_ns: int) -> Effects:
        """Fire the timers that are due: probes, indirect probes, nacks and suspicion timers."""
        self._begin(now_ns)
        while (key := self._timers.pop(now_ns)) is not None:
            kind, of = key
            if isinstance(of, int):
                self._timer_handlers[kind](now_ns, of)
            else:
                self._states.on_suspicion_timeout(now_ns, self._states.peers[of])
        return self._end()

    def next_deadline(self) -> int | None:
        """The earliest timer, ns."""
        return self._timers.next()

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """Adopt the member table's records. If this node's incarnation rose, send the refutation."""
        self._begin(now_ns)
        for member in members:
            if member.id != self._me:
                self._states.adopt(now_ns, member)
            elif self._states.adopt_own(member) and self._refute_to:
                self._out.append(Send(tuple(self._refute_to), News((self._states.own_update(),))))
                self._refute_to.clear()
        self._watch_connections.on_change(now_ns)
        return self._end()

    def on_evidence(self, now_ns: int, peer: NodeId, evidence: Evidence) -> Effects:
        """Confirm evidence from the transport at once.

        `refused` and `reset` start a probe on both lanes. A refusal during that probe, or during the probe of a
        suspect, declares the member dead: the host is up and the process is not. `unreachable` and `absent` start an
        ordinary probe. `heard` changes nothing: a buffered frame may predate the crash, and only a refutation ends a
        suspicion.
        """
        self._begin(now_ns)
        known = self._states.peers.get(peer)
        if known is not None and known.status != FAILED:
            if evidence in ("unreachable", "absent"):
                self._prober.unreachable(now_ns, known)
            elif evidence != "heard":
                self._prober.refused(now_ns, known, certain=evidence == "refused")
        return self._end()

    def on_leave(self, now_ns: int) -> Effects:
        """Stop probing. The node announces the departure, and pings are still acked."""
        self._prober.cancel_all()
        self._relays.clear()
        self._timers.clear()
        return NOTHING

    def snapshot(self) -> SwimSnapshot:
        """Counters and queue lengths."""
        states = self._states
        return SwimSnapshot(
            present=len(states.present),
            suspects=states.suspects,
            failed=len(states.failed),
            awareness=self._awareness.score,
            quiet=self._guard.quiet(self._now_ns),
            probes_open=len(self._prober),
            relays_open=len(self._relays),
            timers=len(self._timers),
            updates_queued=len(states.updates),
            suspicions=states.suspicions,
            withdrawn=states.withdrawn,
            convictions=states.convictions,
            stale=states.stale,
            counts={name: getattr(self._counts, name) for name in Counts.__struct_fields__},
        )

    # messages

    def _on_ping(self, peer: Peer, ping: Ping) -> None:
        lane: Lane = "stream" if ping.stream else "datagram"
        if ping.target != self._me:
            self._counts.misdirected += 1
            self._out.append(Send((peer.id,), NotMe(ping.seq), lane))
            return
        if ping.incarnation > self._states.incarnation:
            # An earlier process run had a higher incarnation. This one must exceed it.
            self._refute(peer, Update(self._me, SUSPECT, ping.incarnation, peer.id))
        self._apply_updates(peer, ping.updates)
        ack = Ack(ping.seq, self._states.incarnation, ping.stream, self._states.piggyback(peer))
        self._out.append(Send((peer.id,), ack, lane))

    def _on_ack(self, peer: Peer, ack: Ack) -> None:
        self._apply_updates(peer, ack.updates)
        relay = self._relays.get(ack.seq)
        if relay is None:
            self._prober.on_ack(self._now_ns, peer.id, ack)
        elif relay.target == peer.id:
            del self._relays[ack.seq]
            self._timers.cancel(("relay", ack.seq))
            self._out.append(Send((relay.requester,), Ack(relay.requester_seq, ack.incarnation)))

    def _on_ping_request(self, peer: Peer, request: PingRequest) -> None:
        self._apply_updates(peer, request.updates)
        target = self._states.peers.get(request.target)
        if target is None or len(self._relays) >= RELAYS_MAX:
            self._counts.relays_refused += 1
            self._out.append(Send((peer.id,), Nack(request.seq)))
            return
        seq = self._next_seq()
        self._relays[seq] = Relay(peer.id, request.seq, target.id)
        self._timers.set(("relay", seq), self._now_ns + self._nack_after_ns)
        ping = Ping(seq, target.id, request.incarnation, updates=self._states.piggyback(target))
        self._out.append(Send((target.id,), ping))

    def _on_relay_timeout(self, now_ns: int, seq: int) -> None:
        relay = self._relays.pop(seq)
        self._out.append(Send((relay.requester,), Nack(relay.requester_seq)))

    def _on_news(self, peer: Peer, news: News) -> None:
        self._apply_updates(peer, news.updates)
        for update in news.updates:
            if update.status == SUSPECT and update.by == peer.id:
                self._prober.confirm_suspicion(self._now_ns, update.peer, peer.id)

    def _apply_updates(self, peer: Peer, updates: tuple[Update, ...]) -> None:
        for update in updates:
            if update.peer != self._me:
                self._states.on_update(self._now_ns, update)
            elif update.status != ALIVE:
                self._refute(peer, update)

    def _refute(self, peer: Peer, update: Update) -> None:
        """Report a suspicion of this node. The member table raises the incarnation, and `on_members` sends it."""
        if not self._states.on_suspected(update):
            self._states.updates.put(self._states.own_update())  # the sender missed an earlier refutation
            return
        self._counts.accusations += 1
        if update.incarnation > self._suspected_incarnation:
            self._suspected_incarnation = update.incarnation
            self._awareness.record_failure()
        if peer.id not in self._refute_to and len(self._refute_to) < REFUTE_TO_MAX:
            self._refute_to.append(peer.id)

    # steps

    def _begin(self, now_ns: int) -> None:
        self._now_ns = now_ns
        if self._guard.pause_ended(now_ns, self._timers.next()):
            self._counts.pauses += 1
            self._prober.cancel_all()
            for seq in self._relays:
                self._timers.cancel(("relay", seq))
            self._relays.clear()

    def _end(self) -> Effects:
        if self._states.suspects >= SWEEP_FROM:
            self._prober.sweep_if_many(self._now_ns)
        if not self._out:
            return NOTHING
        effects = tuple(self._out)
        self._out.clear()
        return effects

    def _next_seq(self) -> int:
        self._seq += 1
        return self._seq
