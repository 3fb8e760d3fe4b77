"""This node's probes: a direct ping, then an indirect probe and a ping by stream, then a suspicion.

A member has at most one open probe. The interval may be shorter than the timeout; if the member's turn comes again, the
open probe sends another ping.
"""

from collections.abc import Callable

from mpreg_core import NS_PER_MS, NS_PER_S, Effect, Emit, Lane, NodeId, RoundTrip, Send, ns
from mpreg_core.toolbox import PauseGuard, Timers
from mpreg_detector_swim.awareness import Awareness
from mpreg_detector_swim.member_states import MemberStates, Peer
from mpreg_detector_swim.messages import ALIVE, FAILED, SUSPECT, Ack, News, Ping, PingRequest, Update
from mpreg_detector_swim.options import SwimOptions
from mpreg_detector_swim.probes import PROBES_MAX, Counts, Probe

HEAL_INTERVALS = 5
"""A failed member is probed once in this many probe intervals, one after the other."""

CONFIRM_AGAIN_NS = 1_100_000_000
"""The transport reports at most one piece of evidence a second for a peer: a confirming probe repeats after that."""

DYING_NS = (10 * NS_PER_MS, 40 * NS_PER_MS, 160 * NS_PER_MS)
"""Times after a reset at which the ping repeats. A dying process may still have the port open, and lose a ping."""

CONFIRM_NS = 3 * NS_PER_S
"""Window in which a refused connection confirms an earlier refusal or reset."""


SWEEP_FROM = 3
"""This many suspects at once suggest a partition, so other members are probed out of turn."""

SWEEP_MAX = 32
SWEEP_INTERVALS = 10
"""Minimum probe intervals between two sweeps. Each probes up to `SWEEP_MAX` members."""


class Prober:
    """Open probes by seq. Effects are appended to `out`."""

    def __init__(
        self,
        options: SwimOptions,
        states: MemberStates,
        timers: Timers[tuple[str, str | int]],
        guard: PauseGuard,
        awareness: Awareness,
        counts: Counts,
        next_seq: Callable[[], int],
        out: list[Effect],
    ) -> None:
        self._indirect_checks = options.indirect_checks
        self._interval_ns = ns(options.probe_interval)
        self._timeout_ns = ns(options.probe_timeout)
        self._states = states
        self._timers = timers
        self._guard = guard
        self._awareness = awareness
        self._counts = counts
        self._next_seq = next_seq
        self._out = out
        self._open: dict[int, Probe] = {}
        self._sweep_ns = 0

    def __len__(self) -> int:
        return len(self._open)

    # starting a probe

    def on_tick(self, now_ns: int) -> None:
        """Probe the next member of the round."""
        self._timers.set(("tick", 0), now_ns + self._awareness.scale(self._interval_ns))
        target = self._states.present.draw()
        if target is not None:
            self.probe(now_ns, self._states.peers[target])

    def on_heal_tick(self, now_ns: int) -> None:
        """Probe the next failed member, so that a healed partition is noticed."""
        self._timers.set(("heal", 0), now_ns + HEAL_INTERVALS * self._interval_ns)
        target = self._states.failed.draw()
        if target is not None:
            self.probe(now_ns, self._states.peers[target], heals=True)

    def sweep_if_many(self, now_ns: int) -> None:
        """Probe at once a sample of the alive members that have not acked for an interval."""
        states = self._states
        if now_ns < self._sweep_ns or self._guard.quiet(now_ns):
            return
        self._sweep_ns = now_ns + SWEEP_INTERVALS * self._interval_ns
        self._counts.sweeps += 1
        for name in states.present.sample(SWEEP_MAX, ()):
            peer = states.peers[name]
            if peer.status == ALIVE and peer.probe is None and now_ns - peer.last_ack_ns > self._interval_ns:
                self.probe(now_ns, peer)

    def confirm_suspicion(self, now_ns: int, target: NodeId, requester: NodeId) -> None:
        """Probe `target` out of turn because `requester` suspects it, and report back if that fails."""
        peer = self._states.peers.get(target)
        if peer is None or peer.status == FAILED:
            return
        if peer.suspicion is not None and self._states.me in peer.suspicion.suspecters:
            return
        probe = self._open.get(peer.probe) if peer.probe is not None else self.probe(now_ns, peer)
        if probe is not None and not probe.requester:
            probe.requester = requester

    def unreachable(self, now_ns: int, peer: Peer) -> None:
        """Probe a member that the transport cannot reach, or that another member reports as failed."""
        if peer.probe is None:
            self.probe(now_ns, peer)
        elif peer.status == SUSPECT and self._open[peer.probe].is_refused:
            self._declare_refused(now_ns, peer, self._open[peer.probe])

    def refused(self, now_ns: int, peer: Peer, *, certain: bool) -> None:
        """Handle a refused port (`certain`) or a reset: probe on both lanes, and declare it dead on a refusal.

        A verdict needs two pieces of evidence, and a suspicion counts as one. The transport reports a second refusal of
        a port only after a second.

        A process that refuted such a verdict is behind a filter that refuses only this node. Its later refusals start
        an ordinary probe, in which helpers reach it.
        """
        self._counts.refusals += 1
        probe = self._open.get(peer.probe) if peer.probe is not None else None
        if peer.refusing_process == peer.started_ms:
            self.unreachable(now_ns, peer)
        elif probe is None or not (probe.confirm_until_ns or (certain and peer.status == SUSPECT)):
            probe = self.probe(now_ns, peer)
            if probe is not None:
                probe.confirm_until_ns, probe.is_refused = now_ns + CONFIRM_NS, certain
                self._ping(peer, probe, "stream")
                self._confirm_later(now_ns, probe)
        elif certain:
            self._declare_refused(now_ns, peer, probe)

    def _declare_refused(self, now_ns: int, peer: Peer, probe: Probe) -> None:
        if not self._guard.quiet(now_ns):
            self._close(probe)
            peer.refusing_process = peer.started_ms
            self._states.declare_dead(now_ns, peer, "refused")

    def probe(self, now_ns: int, peer: Peer, *, heals: bool = False) -> Probe | None:
        """Ping a member under a new probe or its open one. None if too many are open."""
        if peer.probe is not None:
            probe = self._open[peer.probe]
        elif len(self._open) >= PROBES_MAX:
            return None
        else:
            probe = Probe(self._next_seq(), peer.id, now_ns, heals=heals)
            peer.probe = probe.seq
            self._open[probe.seq] = probe
            self._counts.probes += 1
            if heals:
                self._timers.set(("probe", probe.seq), now_ns + 2 * self._timeout_ns)
            else:
                self._timers.set(("indirect", probe.seq), now_ns + self._ack_timeout_ns())
        self._ping(peer, probe, "datagram")
        if probe.sent_ns == now_ns:
            peer.timed = probe.seq, now_ns
        return probe

    # escalation

    def on_direct_timeout(self, now_ns: int, seq: int) -> None:
        """Start the indirect probe, and ping by stream, because the direct ping got no ack."""
        probe = self._open[seq]
        self._timers.set(("probe", seq), now_ns + self._ack_timeout_ns())
        peer = self._states.peers.get(probe.target)
        if peer is None:
            return
        sample = self._states.present.sample(self._indirect_checks, (peer.id,))
        helpers = tuple(helper for helper in sample if self._states.peers[helper].status == ALIVE)
        if helpers:
            probe.helpers = dict.fromkeys(helpers, False)
            request = PingRequest(seq, peer.id, peer.incarnation, self._states.piggyback(None))
            self._out.append(Send(helpers, request))
        self._ping(peer, probe, "stream")

    def on_confirm_again(self, now_ns: int, seq: int) -> None:
        """Ping again, to provoke the refusal that confirms the first."""
        probe = self._open[seq]
        peer = self._states.peers.get(probe.target)
        if peer is not None and now_ns < probe.confirm_until_ns:
            self._ping(peer, probe, "datagram")
            self._ping(peer, probe, "stream")
            self._confirm_later(now_ns, probe)

    def _confirm_later(self, now_ns: int, probe: Probe) -> None:
        begun_ns = probe.confirm_until_ns - CONFIRM_NS
        early = (begun_ns + after_ns for after_ns in DYING_NS if not probe.is_refused and begun_ns + after_ns > now_ns)
        self._timers.set(("confirm", probe.seq), next(early, now_ns + CONFIRM_AGAIN_NS))

    def on_nack(self, helper: NodeId, seq: int) -> None:
        """Record that a helper is reachable but got no ack either."""
        probe = self._open.get(seq)
        if probe is not None and helper in probe.helpers:
            probe.helpers[helper] = True
            self._counts.nacks += 1

    def on_not_me(self, now_ns: int, sender: NodeId, seq: int) -> None:
        """Treat a response from another node at the member's address as a refusal."""
        probe = self._open.get(seq)
        peer = self._states.peers.get(probe.target) if probe is not None else None
        if peer is not None and peer.id != sender and peer.status != FAILED:
            self.refused(now_ns, peer, certain=True)

    # results

    def on_ack(self, now_ns: int, sender: NodeId, ack: Ack) -> None:
        """Complete a probe on a direct or relayed ack."""
        self._measure(now_ns, sender, ack)
        probe = self._open.get(ack.seq)
        if probe is None or (sender != probe.target and sender not in probe.helpers):
            self._counts.acks_unexpected += 1
            return
        self._close(probe)
        peer = self._states.peers.get(probe.target)
        if peer is None:
            return
        if sender == probe.target:
            self._counts.acks += 1
            self._counts.acks_by_stream += ack.stream
            self._guard.answered(probe.sent_ns)
            peer.last_ack_ns = now_ns
        else:
            self._counts.acks_indirect += 1
        if not probe.heals:
            self._awareness.record_success()
        self._states.on_ack(now_ns, peer, ack.incarnation)

    def _measure(self, now_ns: int, sender: NodeId, ack: Ack) -> None:
        """Report a round trip, also if a helper's ack came first. Routers most need to know of the slow links."""
        peer = self._states.peers.get(sender)
        if peer is not None and peer.timed is not None and peer.timed[0] == ack.seq and not ack.stream:
            self._out.append(Emit(RoundTrip(sender, now_ns - peer.timed[1])))
            peer.timed = None

    def on_probe_timeout(self, now_ns: int, seq: int) -> None:
        """Fail a probe that got no ack: lower the local health and suspect the member."""
        probe = self._open[seq]
        if now_ns < probe.confirm_until_ns:
            self._timers.set(("probe", seq), probe.confirm_until_ns)
            return
        self._close(probe)
        peer = self._states.peers.get(probe.target)
        if peer is not None:
            peer.timed = None  # nobody reaches it, so a later ack would measure its pause and not the link
        if peer is None or probe.heals:
            return
        self._counts.probes_failed += 1
        self._awareness.record_failure(sum(not nacked for nacked in probe.helpers.values()) if probe.helpers else 1)
        if not self._guard.quiet(now_ns):
            self._suspect(now_ns, peer, probe)

    def cancel_all(self) -> None:
        """Cancel all open probes without a verdict."""
        for probe in list(self._open.values()):
            self._close(probe)
        for peer in self._states.peers.values():
            peer.timed = None

    def _ack_timeout_ns(self) -> int:
        return self._awareness.scale(self._timeout_ns) + self._guard.answer_slack_ns

    def _suspect(self, now_ns: int, peer: Peer, probe: Probe) -> None:
        first = peer.status == ALIVE
        self._states.suspect(now_ns, peer)
        if peer.suspicion is None or self._states.me not in peer.suspicion.suspecters:
            return
        news = News((Update(peer.id, SUSPECT, peer.incarnation, self._states.me),))
        if probe.requester:
            self._out.append(Send((probe.requester,), news))
        elif first and (others := self._states.present.sample(self._indirect_checks, (peer.id,))):
            # Not by piggyback: confirmations that trickle in over many probe intervals would shorten nothing.
            self._out.append(Send(others, news))

    def _ping(self, peer: Peer, probe: Probe, lane: Lane) -> None:
        if lane == "datagram":  # after a second one, it is not known which was answered (Karn's rule)
            peer.timed = None
        updates = self._states.piggyback(peer)
        self._out.append(Send((peer.id,), Ping(probe.seq, peer.id, peer.incarnation, lane == "stream", updates), lane))

    def _close(self, probe: Probe) -> None:
        del self._open[probe.seq]
        for kind in ("indirect", "probe", "confirm"):
            self._timers.cancel((kind, probe.seq))
        peer = self._states.peers.get(probe.target)
        if peer is not None and peer.probe == probe.seq:
            peer.probe = None
