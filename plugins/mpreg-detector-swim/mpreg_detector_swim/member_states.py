"""This node's view of each member: alive, suspect or failed, ordered by incarnation (SWIM, section 4.2).

    alive --suspect--> suspect --suspicion timer, or declare_dead--> failed
      ^                   |                                            |
      +--- refutation: a higher incarnation, which only the member itself issues

A local change is emitted as a `Verdict` and piggybacked as an update. The pool's member table is authoritative: `adopt`
takes its records, whether they confirm, override or remove the local state.
"""

from math import ceil, log10
from random import Random
from typing import Literal

from msgspec import Struct

from mpreg_core import INCARNATION_STEP_MAX, MEMBERS_PER_POOL_MAX, Effect, Emit, Member, NodeId, Verdict
from mpreg_core.toolbox import PauseGuard, Timers
from mpreg_detector_swim.messages import ALIVE, FAILED, SUSPECT, Status, Update
from mpreg_detector_swim.options import SwimOptions
from mpreg_detector_swim.ring import Ring
from mpreg_detector_swim.suspicion import SuspicionTimeout, SuspicionTimer
from mpreg_detector_swim.updates import UpdateQueue

_WIRE_STATUS: dict[str, Status] = {"alive": ALIVE, "suspect": SUSPECT, "failed": FAILED}
_STATUS: dict[Status, Literal["alive", "suspect", "failed"]] = {ALIVE: "alive", SUSPECT: "suspect", FAILED: "failed"}


class Peer(Struct):
    """The state of another member."""

    id: NodeId
    incarnation: int
    """Its highest known incarnation. Updates about a lower one are stale."""
    started_ms: int
    status: Status = ALIVE
    suspicion: SuspicionTimer | None = None
    """Set exactly while `status` is `SUSPECT`."""
    probe: int | None = None
    """`seq` of its open probe. There is at most one."""
    last_ack_ns: int = -1
    """Time of its last direct ack; -1 before the first."""
    refusing_process: int = -1
    """`started_ms` of the run that was declared dead for a refused port. Its refusals count only once."""
    timed: tuple[int, int] | None = None
    """`seq` and time of the datagram whose ack will give a round trip."""


class MemberStates:
    """The members, their suspicion timers, and the updates to gossip.

    Events are appended to `out`, which the machine drains after each step.
    """

    def __init__(
        self,
        me: Member,
        options: SwimOptions,
        timers: Timers[tuple[str, str | int]],
        rng: Random,
        guard: PauseGuard,
        out: list[Effect],
    ) -> None:
        self.me = me.id
        self.incarnation = me.incarnation
        self.peers: dict[NodeId, Peer] = {}
        self.present = Ring(rng)  # alive and suspect
        self.failed = Ring(rng)
        self.updates = UpdateQueue()
        self.suspects = self.suspicions = self.withdrawn = self.convictions = self.stale = 0
        self._options = options
        self._timers = timers
        self._guard = guard
        self._out = out

    # the member table

    def adopt(self, now_ns: int, member: Member) -> None:
        """Adopt the member table's record of another member."""
        peer = self.peers.get(member.id)
        if member.status == "left":
            if peer is not None:
                self._forget(peer)
            return
        status = _WIRE_STATUS[member.status]
        if peer is None:
            if len(self.peers) >= MEMBERS_PER_POOL_MAX:
                return
            peer = self.peers[member.id] = Peer(member.id, member.incarnation, member.started_ms)
            self.present.add(peer.id)
        elif status != peer.status or (member.incarnation > peer.incarnation and status != ALIVE):
            self.updates.put(Update(member.id, status, member.incarnation, ""))
        peer.started_ms = member.started_ms
        self._set_status(now_ns, peer, status, member.incarnation)

    def adopt_own(self, member: Member) -> bool:
        """Adopt this node's own record. True if its incarnation rose, which is then gossiped."""
        if member.incarnation <= self.incarnation:
            return False
        self.incarnation = member.incarnation
        self.updates.put(self.own_update())
        return True

    # gossip

    def on_update(self, now_ns: int, update: Update) -> None:
        """Apply a gossiped update about another member, unless it is stale, unknown or implausible.

        Gossip alone declares no member dead: the member is suspected first, and has time to refute.
        """
        peer = self.peers.get(update.peer)
        if peer is None or not peer.incarnation <= update.incarnation <= peer.incarnation + INCARNATION_STEP_MAX:
            self.stale += 1
            return
        # An unknown id is not relayed, because a sender could invent any.
        by = update.by if update.by in self.peers else ""
        newer, suspicion = update.incarnation > peer.incarnation, peer.suspicion
        is_mature = suspicion is not None and not newer and suspicion.is_mature(now_ns, peer.last_ack_ns)
        status = update.status if is_mature or peer.status == FAILED else min(update.status, SUSPECT)
        if newer or status > peer.status:
            self._emit_verdict(now_ns, peer, status, update.incarnation, "gossip", by)
        elif status == SUSPECT and peer.suspicion is not None and by:
            self._confirm(peer, peer.suspicion, by)

    def on_suspected(self, update: Update) -> bool:
        """Report a suspicion of this node to the member table. False if it was already refuted."""
        if update.incarnation < self.incarnation:
            self.stale += 1
            return False
        self._out.append(Emit(Verdict(self.me, _STATUS[update.status], update.incarnation, "gossip", update.by)))
        return True

    # local probes

    def on_ack(self, now_ns: int, peer: Peer, incarnation: int) -> None:
        """Handle a direct or relayed ack. Only a higher incarnation ends a suspicion."""
        if incarnation > peer.incarnation + INCARNATION_STEP_MAX:
            self.stale += 1
        elif incarnation > peer.incarnation or peer.status == FAILED:
            self._emit_verdict(now_ns, peer, ALIVE, incarnation, "probe", self.me)

    def suspect(self, now_ns: int, peer: Peer) -> None:
        """Suspect a member after a failed probe, or confirm an existing suspicion."""
        if peer.status == ALIVE:
            self._emit_verdict(now_ns, peer, SUSPECT, peer.incarnation, "probe", self.me)
        elif peer.suspicion is not None:
            self._confirm(peer, peer.suspicion, self.me)

    def declare_dead(self, now_ns: int, peer: Peer, cause: str) -> None:
        """Mark a member as failed."""
        if peer.status != FAILED:
            self.convictions += 1
            self._emit_verdict(now_ns, peer, FAILED, peer.incarnation, cause, self.me)

    def on_suspicion_timeout(self, now_ns: int, peer: Peer) -> None:
        """Declare a suspect dead. An ack or a pause of this node in the meantime restarts the timer instead."""
        suspicion = peer.suspicion
        assert suspicion is not None, "its timer ends with it"
        due_ns = self._due_ns(peer, suspicion)
        if due_ns > now_ns:
            self._timers.set(("suspicion", peer.id), due_ns)
        else:
            self.declare_dead(now_ns, peer, "probe")

    # piggyback

    def own_update(self) -> Update:
        """Return an alive update for this node."""
        return Update(self.me, ALIVE, self.incarnation, self.me)

    def piggyback(self, to: Peer | None) -> tuple[Update, ...]:
        """Return the updates for a message. A suspicion of the receiver goes first (Lifeguard's buddy system)."""
        first = None
        if to is not None and to.status != ALIVE:
            by = to.suspicion.suspecters[0] if to.suspicion is not None and to.suspicion.suspecters else self.me
            first = Update(to.id, to.status, to.incarnation, by)
        elif not self.updates:
            return ()
        return self.updates.take(self._options.retransmit_mult * ceil(log10(len(self.present) + 2)), first)

    # transitions

    def _emit_verdict(self, now_ns: int, peer: Peer, status: Status, incarnation: int, cause: str, by: NodeId) -> None:
        self._out.append(Emit(Verdict(peer.id, _STATUS[status], incarnation, cause, by)))
        if peer.status == FAILED and status == ALIVE:
            return  # only the member table revives a member; until then it is asked to refute
        self.updates.put(Update(peer.id, status, incarnation, by))
        self._set_status(now_ns, peer, status, incarnation, by)

    def _set_status(self, now_ns: int, peer: Peer, status: Status, incarnation: int, by: NodeId = "") -> None:
        unchanged = status == peer.status and incarnation == peer.incarnation
        if unchanged:
            return
        self._end_suspicion(peer, withdrawn=status == ALIVE)
        if status == FAILED:
            self.present.discard(peer.id)
            self.failed.add(peer.id)
        else:
            self.failed.discard(peer.id)
            self.present.add(peer.id)
        peer.status, peer.incarnation = status, incarnation
        if status == SUSPECT:
            self.suspects += 1
            self.suspicions += 1
            peer.suspicion = SuspicionTimer(now_ns, SuspicionTimeout(self._options, len(self.present) + 1), by)
            self._timers.set(("suspicion", peer.id), self._due_ns(peer, peer.suspicion))

    def _confirm(self, peer: Peer, suspicion: SuspicionTimer, by: NodeId) -> None:
        """Count an independent confirmation, which shortens the suspicion timer."""
        if by != peer.id and suspicion.confirm(by):
            self.updates.put(Update(peer.id, SUSPECT, peer.incarnation, by))
            self._timers.set(("suspicion", peer.id), self._due_ns(peer, suspicion))

    def _due_ns(self, peer: Peer, suspicion: SuspicionTimer) -> int:
        since_ns = max(suspicion.started_ns, peer.last_ack_ns, self._guard.resumed_ns)
        return since_ns + suspicion.length_ns() + self._guard.refutation_slack_ns

    def _end_suspicion(self, peer: Peer, *, withdrawn: bool) -> None:
        if peer.suspicion is not None:
            peer.suspicion = None
            self.suspects -= 1
            self.withdrawn += withdrawn
            self._timers.cancel(("suspicion", peer.id))

    def _forget(self, peer: Peer) -> None:
        self._end_suspicion(peer, withdrawn=False)
        self.present.discard(peer.id)
        self.failed.discard(peer.id)
        self.updates.drop(peer.id)
        del self.peers[peer.id]
