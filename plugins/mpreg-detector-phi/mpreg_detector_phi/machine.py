"""The phi accrual detector: heartbeat each watched member once an interval, and suspect it if phi gets too high.

    tick             one heartbeat datagram to the watched members (the next `watchers` on a hash ring)
    + probe_timeout  members that have not acked get it again by stream (datagrams may be blocked)
    phi > threshold  suspect the member, say so in every heartbeat to it, and notify its other watchers
    suspicion        it refutes with a higher incarnation, or is declared dead: after `suspicion_timeout` without an
                     ack, after one interval if a second watcher confirms, or at once if its port refuses

`arrivals` has the theory. In a steady network a crash is suspected within `probe_interval + acceptable_pause +
deviations * min_deviation` (5.6 deviations at threshold 8). It is declared dead one interval later, or after
`suspicion_timeout` if there is only one watcher. In a bad network the mean and deviation grow, bounded by the longest
recorded interval, `acceptable_pause + 2 * probe_interval`. A member that dies with all its watchers gets new ones as
those are declared dead.
"""

from collections.abc import Sequence

from mpreg_core import (
    NOTHING,
    NS_PER_S,
    Effect,
    Effects,
    Emit,
    Evidence,
    Lane,
    Member,
    NodeId,
    RoundTrip,
    Send,
    StrategyContext,
    Verdict,
    ns,
)
from mpreg_core.toolbox import PauseGuard, Timers
from mpreg_detector_phi.arrivals import ArrivalWindow, Parameters
from mpreg_detector_phi.member_states import MemberStates, Peer
from mpreg_detector_phi.messages import NOT_ACCUSED, Heartbeat, HeartbeatAck, PhiMessage, Suspect
from mpreg_detector_phi.options import PhiOptions
from mpreg_detector_phi.snapshot import Counts, PhiSnapshot

HEAL_INTERVALS = 5
"""A failed member is asked once in this many intervals, one after the other."""

CONFIRM_AGAIN_NS = 1_100_000_000
"""The transport reports at most one piece of evidence a second for a peer: a question to confirm repeats after that."""

CONFIRM_NS = 3 * NS_PER_S
"""Window in which a refused connection confirms an earlier refusal or reset."""

SENT_MAX = 64
"""Heartbeats whose time of sending is remembered; an answer to an older one gives no round trip."""

REFUTE_TO_MAX = 32
"""Limit on the members that get a refutation directly. The others learn it by gossip."""


class Phi:
    """The `phi` detector. See the module for the algorithm, and `MemberStates` for the transitions."""

    def __init__(self, context: StrategyContext, options: PhiOptions) -> None:
        self._me = context.me.id
        self._incarnation = context.me.incarnation
        self._rng = context.rng
        self._watchers = options.watchers
        self._interval_ns = ns(options.probe_interval)
        self._timeout_ns = ns(options.probe_timeout)
        self._parameters = Parameters(options)
        self._now_ns = context.now_ns
        self._out: list[Effect] = []
        self._timers = Timers[tuple[str, str | int]]()
        self._guard = PauseGuard(self._interval_ns, context.now_ns)
        self._peers = MemberStates(context.me, options, self._timers, self._guard, self._out)
        self._watched: tuple[Peer, ...] = ()
        self._seq = 0
        self._sent_ns: dict[int, int] = {}  # seq -> when, the last SENT_MAX
        self._ticks = 0
        self._refute_to: list[NodeId] = []  # members that suspect this node and await its refutation
        self._counts = Counts()
        # Nodes that start together do not ask together.
        self._timers.set(("tick", ""), context.now_ns + self._rng.randrange(self._interval_ns))

    # inputs

    def on_message(self, now_ns: int, sender: NodeId, message: PhiMessage) -> Effects:
        """Handle a heartbeat, an ack or a suspicion. Messages of non-members are dropped and counted."""
        self._begin(now_ns)
        peer = self._peers.by_id.get(sender)
        if peer is None:
            self._counts.strangers += 1
        elif isinstance(message, Heartbeat):
            self._on_heartbeat(peer, message)
        elif isinstance(message, HeartbeatAck):
            self._on_ack(peer, message)
        else:
            self._on_suspect(peer, message)
        return self._end()

    def on_deadline(self, now_ns: int) -> Effects:
        """Fire the timers that are due: heartbeats, retries, phi thresholds and suspicion timers."""
        self._begin(now_ns)
        while (key := self._timers.pop(now_ns)) is not None:
            kind, of = key
            if kind == "tick":
                self._on_tick()
            elif isinstance(of, int):
                self._on_ack_timeout(of)
            elif kind == "phi":
                self._on_silence(self._peers.by_id[of])
            elif kind == "confirm":
                self._on_confirm_again(self._peers.by_id[of])
            else:
                self._peers.on_suspicion_timeout(now_ns, self._peers.by_id[of])
        return self._end()

    def next_deadline(self) -> int | None:
        """The earliest timer, ns."""
        return self._timers.next()

    def on_members(self, now_ns: int, members: Sequence[Member]) -> Effects:
        """Adopt the member table's records, probe new suspects, and send this node's refutation."""
        self._begin(now_ns)
        for member in members:
            if member.id != self._me:
                suspect = self._peers.adopt(now_ns, member)
                if suspect is not None:
                    self._confirm_suspicion(suspect)
            elif member.incarnation > self._incarnation:
                self._incarnation = member.incarnation
                if self._refute_to:
                    self._out.append(Send(tuple(self._refute_to), HeartbeatAck(0, self._incarnation)))
                    self._refute_to.clear()
        return self._end()

    def on_evidence(self, now_ns: int, peer: NodeId, evidence: Evidence) -> Effects:
        """Confirm evidence from the transport at once.

        `refused` and `reset` send heartbeats on both lanes. A refusal before an ack declares the member dead: the host
        is up and the process is not. `unreachable` and `absent` send one by stream. `heard` changes nothing: only acks
        arrive once an interval, so only they are measured.
        """
        self._begin(now_ns)
        known = self._peers.by_id.get(peer)
        if known is not None and known.status != "failed":
            if evidence in ("unreachable", "absent"):
                self._send_heartbeat(known, "stream")
            elif evidence != "heard":
                self._on_refusal(known, certain=evidence == "refused")
        return self._end()

    def on_leave(self, now_ns: int) -> Effects:
        """Stop watching. The node announces the departure, and heartbeats are still acked."""
        for peer in self._watched:
            peer.arrivals = None
        self._watched = ()
        self._timers.clear()
        return NOTHING

    def snapshot(self) -> PhiSnapshot:
        """Counters, and the level of the most suspicious."""
        peers = self._peers
        levels = [p.arrivals.phi(self._now_ns - self._since_ns(p)) for p in self._watched if p.arrivals is not None]
        return PhiSnapshot(
            present=len(peers.present) - 1,
            watched=len(self._watched),
            suspects=peers.suspects,
            failed=len(peers.failed),
            phi_max=min(max(levels, default=0.0), 1000.0),
            quiet=self._now_ns < self._guard.quiet_until_ns,
            timers=len(self._timers),
            suspicions=peers.suspicions,
            withdrawn=peers.withdrawn,
            convictions=peers.convictions,
            stale=peers.stale,
            counts={name: getattr(self._counts, name) for name in Counts.__struct_fields__},
        )

    # sending heartbeats

    def _on_tick(self) -> None:
        self._timers.set(("tick", ""), self._now_ns + self._interval_ns)
        self._ticks += 1
        healthy = tuple(peer.id for peer in self._watched if not peer.must_refute())
        seq = self._next_seq()
        if healthy:
            self._counts.heartbeats += len(healthy)
            self._out.append(Send(healthy, Heartbeat(seq)))
            self._timers.set(("repeat", seq), self._now_ns + self._timeout_ns)
        for peer in self._watched:
            if peer.must_refute():
                self._send_heartbeat(peer, "stream" if self._ticks % 2 else "datagram")
        if self._ticks % HEAL_INTERVALS == 0 and self._peers.failed:
            failed = next(iter(self._peers.failed))
            self._peers.failed.move_to_end(failed)
            self._send_heartbeat(self._peers.by_id[failed], "datagram")

    def _on_ack_timeout(self, seq: int) -> None:
        """Repeat a heartbeat by stream to the members that acked neither it nor a later one."""
        silent = tuple(peer.id for peer in self._watched if peer.acked_seq < seq and not peer.must_refute())
        if silent:
            self._counts.heartbeats += len(silent)
            self._out.append(Send(silent, Heartbeat(seq, stream=True), "stream"))

    def _send_heartbeat(self, peer: Peer, lane: Lane) -> None:
        """Send a heartbeat out of turn, with any suspicion of the receiver."""
        self._counts.heartbeats += 1
        heartbeat = Heartbeat(self._next_seq(), lane == "stream", _suspected_incarnation(peer))
        self._out.append(Send((peer.id,), heartbeat, lane))

    def _confirm_suspicion(self, peer: Peer) -> None:
        """Heartbeat a member that others suspect, so that it can refute. Only a few nodes do."""
        if peer.arrivals is not None or self._rng.random() * len(self._peers.present) < 2 * self._watchers:
            self._send_heartbeat(peer, "datagram")

    # receiving heartbeats

    def _on_heartbeat(self, peer: Peer, heartbeat: Heartbeat) -> None:
        self._refute(peer, heartbeat.accused)
        ack = HeartbeatAck(heartbeat.seq, self._incarnation, heartbeat.stream, _suspected_incarnation(peer))
        self._out.append(Send((peer.id,), ack, "stream" if heartbeat.stream else "datagram"))

    def _refute(self, peer: Peer, accused: int) -> None:
        """Report a suspicion of this node. The member table raises the incarnation, and `on_members` sends it."""
        if accused < self._incarnation:
            return
        self._counts.accusations += 1
        self._out.append(Emit(Verdict(self._me, "suspect", accused, "phi", peer.id)))
        if peer.id not in self._refute_to and len(self._refute_to) < REFUTE_TO_MAX:
            self._refute_to.append(peer.id)

    # suspicion

    def _on_ack(self, peer: Peer, ack: HeartbeatAck) -> None:
        self._refute(peer, ack.accused)
        if not peer.acked_seq < ack.seq <= self._seq:
            # Late, duplicate or an unsolicited refutation: it is no sample.
            self._counts.answers_late += 1
            if ack.incarnation > peer.incarnation:
                self._peers.on_ack(self._now_ns, peer, ack.incarnation)
            return
        self._counts.answers += 1
        self._counts.answers_by_stream += ack.stream
        peer.acked_seq = ack.seq
        sent_ns = self._sent_ns.get(ack.seq)
        if sent_ns is not None:
            self._guard.answered(sent_ns)
            if not ack.stream:
                self._out.append(Emit(RoundTrip(peer.id, max(1, self._now_ns - sent_ns))))
        if peer.arrivals is not None and peer.last_ack_ns >= peer.grace_ns:
            peer.arrivals.add(self._now_ns - peer.last_ack_ns)
        self._peers.on_ack(self._now_ns, peer, ack.incarnation)

    def _on_silence(self, peer: Peer) -> None:
        """Suspect a member whose phi reached the threshold. An ack or a local pause postpones that."""
        due_ns = self._due_ns(peer)
        if due_ns > self._now_ns:
            self._timers.set(("phi", peer.id), due_ns)
            return
        self._peers.suspect(self._now_ns, peer, self._me)
        others = tuple(w for w in self._peers.present.predecessors(peer.id, self._watchers) if w != self._me)
        if others:
            self._counts.doubts += 1
            self._out.append(Send(others, Suspect(peer.id, peer.incarnation)))
        self._send_heartbeat(peer, "stream")
        # Repeat while it is silent: the message may be lost, or the member may die just after it refutes.
        self._timers.set(("phi", peer.id), self._now_ns + self._interval_ns)

    def _on_suspect(self, sender: Peer, message: Suspect) -> None:
        peer = self._peers.by_id.get(message.peer)
        if peer is None or peer is sender or peer.incarnation != message.incarnation or peer.status == "failed":
            self._peers.stale += 1
            return
        was_alive = peer.status == "alive"
        self._peers.suspect(self._now_ns, peer, sender.id)
        if was_alive:
            self._confirm_suspicion(peer)

    def _on_refusal(self, peer: Peer, *, certain: bool) -> None:
        """Confirm a refusal or reset. The refusal of a suspect needs no confirmation.

        A process that refuted such a verdict is filtered: it is only probed.
        """
        self._counts.refusals += 1
        if peer.refusing_process == peer.started_ms:
            self._send_heartbeat(peer, "stream")
        elif self._now_ns >= peer.confirm_until_ns and not (certain and peer.status == "suspect"):
            peer.confirm_until_ns = self._now_ns + CONFIRM_NS
            self._on_confirm_again(peer)
        elif certain and self._now_ns >= self._guard.quiet_until_ns:
            peer.refusing_process, peer.confirm_until_ns = peer.started_ms, 0
            self._peers.declare_dead(self._now_ns, peer, "refused")

    def _on_confirm_again(self, peer: Peer) -> None:
        """Provoke an answer or a second refusal."""
        if self._now_ns < peer.confirm_until_ns and peer.status != "failed":
            self._send_heartbeat(peer, "datagram")
            self._send_heartbeat(peer, "stream")
            self._timers.set(("confirm", peer.id), self._now_ns + CONFIRM_AGAIN_NS)

    # watching

    def _rewatch(self) -> None:
        """The ring changed: watch its next members, forget what was measured of the others."""
        watched = tuple(self._peers.by_id[p] for p in self._peers.present.successors(self._me, self._watchers))
        chosen = {peer.id for peer in watched}
        for peer in self._watched:
            if peer.id not in chosen:
                peer.arrivals = None
                self._timers.cancel(("phi", peer.id))
        self._watched = watched
        for peer in watched:
            if peer.arrivals is None:
                peer.arrivals = ArrivalWindow(self._parameters)
                peer.grace_ns = self._now_ns
                self._timers.set(("phi", peer.id), self._due_ns(peer))

    def _due_ns(self, peer: Peer) -> int:
        """Return when a watched member's phi reaches the threshold, but not within the quiet time after a pause."""
        assert peer.arrivals is not None
        threshold_silence_ns = peer.arrivals.threshold_silence_ns() + self._guard.answer_slack_ns
        return max(self._since_ns(peer) + threshold_silence_ns, self._guard.quiet_until_ns)

    def _since_ns(self, peer: Peer) -> int:
        return max(peer.last_ack_ns, peer.grace_ns, self._guard.resumed_ns)

    # steps

    def _begin(self, now_ns: int) -> None:
        self._now_ns = now_ns
        if self._guard.pause_ended(now_ns, self._timers.next()):
            self._counts.pauses += 1

    def _end(self) -> Effects:
        if self._peers.changed:
            self._peers.changed = False
            self._rewatch()
        if not self._out:
            return NOTHING
        effects = tuple(self._out)
        self._out.clear()
        return effects

    def _next_seq(self) -> int:
        self._seq += 1
        self._sent_ns[self._seq] = self._now_ns
        if len(self._sent_ns) > SENT_MAX:
            del self._sent_ns[self._seq - SENT_MAX]
        return self._seq


def _suspected_incarnation(peer: Peer) -> int:
    return peer.incarnation if peer.must_refute() else NOT_ACCUSED
