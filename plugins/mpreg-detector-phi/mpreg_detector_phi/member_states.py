"""This node's view of each member: alive, suspect or failed, ordered by incarnation.

    alive --suspect--> suspect --suspicion timer, or a refused port--> failed
      ^                   |                                              |
      +--- refutation: a higher incarnation, which only the member itself issues

The pool's member table is authoritative: `adopt` takes its records.
"""

from collections import OrderedDict
from typing import Literal

from msgspec import Struct

from mpreg_core import INCARNATION_STEP_MAX, MEMBERS_PER_POOL_MAX, Effect, Emit, Member, NodeId, Verdict, ns
from mpreg_core.toolbox import PauseGuard, Timers
from mpreg_detector_phi.arrivals import ArrivalWindow
from mpreg_detector_phi.options import PhiOptions
from mpreg_detector_phi.ring import HashRing

Status = Literal["alive", "suspect", "failed"]

_SUSPICION_INTERVALS = 4


class Peer(Struct):
    """The state of another member. Times are ns.

    - `last_ack_ns`, `grace_ns`: silence counts from its last ack, or from when it was first watched or refuted.
    - `arrivals`: set while this node watches it.
    - `is_suspected_here`, `suspected_by`: this node's phi, and another watcher's, exceeded the threshold. Both together
      shorten the suspicion timer.
    - `confirm_until_ns`: until then, a refusal declares it dead.
    """

    id: NodeId
    incarnation: int
    started_ms: int
    last_ack_ns: int = 0
    grace_ns: int = 0
    status: Status = "alive"
    suspected_ns: int = 0
    arrivals: ArrivalWindow | None = None
    acked_seq: int = 0
    is_suspected_here: bool = False
    suspected_by: NodeId = ""
    has_stale_incarnation: bool = False  # it acked with an incarnation below the known one
    confirm_until_ns: int = 0
    refusing_process: int = -1  # `started_ms` of the run that was declared dead for a refused port

    def must_refute(self) -> bool:
        """True if the member has something to refute."""
        return self.status != "alive" or self.has_stale_incarnation


class MemberStates:
    """The members and their suspicion timers. Events are appended to `out`, which the machine drains."""

    def __init__(
        self,
        me: Member,
        options: PhiOptions,
        timers: Timers[tuple[str, str | int]],
        guard: PauseGuard,
        out: list[Effect],
    ) -> None:
        self.me = me.id
        self.by_id: dict[NodeId, Peer] = {}
        self.present = HashRing()  # alive and suspect, and this node
        self.present.add(me.id)
        self.failed: OrderedDict[NodeId, None] = OrderedDict()
        self.changed = False  # the ring changed since the machine last looked
        self.suspects = self.suspicions = self.withdrawn = self.convictions = self.stale = 0
        self._interval_ns = ns(options.probe_interval)
        self._suspicion_ns = ns(options.suspicion_timeout or _SUSPICION_INTERVALS * options.probe_interval)
        self._timers = timers
        self._guard = guard
        self._out = out

    def adopt(self, now_ns: int, member: Member) -> Peer | None:
        """Adopt the member table's record. Return the member if that made it a suspect."""
        peer = self.by_id.get(member.id)
        if member.status == "left":
            if peer is not None:
                self._forget(peer)
            return None
        if peer is None:
            if len(self.by_id) >= MEMBERS_PER_POOL_MAX:
                return None
            peer = self.by_id[member.id] = Peer(member.id, member.incarnation, member.started_ms)
            self.changed |= self.present.add(peer.id)
        peer.started_ms = member.started_ms
        news = (member.status, member.incarnation) != (peer.status, peer.incarnation)
        self._set_status(now_ns, peer, member.status, member.incarnation)
        return peer if news and member.status == "suspect" else None

    def on_ack(self, now_ns: int, peer: Peer, incarnation: int) -> None:
        """Handle an ack. It restarts a suspicion timer; only a higher incarnation ends the suspicion."""
        peer.last_ack_ns = now_ns
        peer.is_suspected_here, peer.suspected_by = False, ""
        peer.confirm_until_ns = 0
        peer.has_stale_incarnation = incarnation < peer.incarnation
        if incarnation > peer.incarnation + INCARNATION_STEP_MAX:
            self.stale += 1
        elif incarnation > peer.incarnation or peer.status == "failed":
            self._emit_verdict(now_ns, peer, "alive", incarnation, "heartbeat", self.me)

    def suspect(self, now_ns: int, peer: Peer, by: NodeId) -> None:
        """Record that watcher `by` suspects a member. This node and one other together shorten the timer."""
        if peer.status == "alive":
            self._emit_verdict(now_ns, peer, "suspect", peer.incarnation, "phi", by)
        if by == self.me:
            peer.is_suspected_here = True
        else:
            peer.suspected_by = by
        if peer.status == "suspect":
            self._timers.set(("suspicion", peer.id), self._due_ns(peer))

    def declare_dead(self, now_ns: int, peer: Peer, cause: str) -> None:
        """Mark a member as failed."""
        if peer.status != "failed":
            self.convictions += 1
            self._emit_verdict(now_ns, peer, "failed", peer.incarnation, cause, self.me)

    def on_suspicion_timeout(self, now_ns: int, peer: Peer) -> None:
        """Declare a suspect dead. An ack or a pause of this node in the meantime restarts the timer instead."""
        due_ns = self._due_ns(peer)
        if due_ns > now_ns:
            self._timers.set(("suspicion", peer.id), due_ns)
        else:
            self.declare_dead(now_ns, peer, "phi")

    def _emit_verdict(self, now_ns: int, peer: Peer, status: Status, incarnation: int, cause: str, by: NodeId) -> None:
        self._out.append(Emit(Verdict(peer.id, status, incarnation, cause, by)))
        if peer.status == "failed" and status == "alive":
            return  # only the member table revives a member; until then it is asked to refute
        self._set_status(now_ns, peer, status, incarnation)

    def _set_status(self, now_ns: int, peer: Peer, status: Status, incarnation: int) -> None:
        if (status, incarnation) == (peer.status, peer.incarnation):
            return
        self._end_suspicion(peer, withdrawn=status == "alive")
        if status == "failed":
            self.failed[peer.id] = None
            self.changed |= self.present.discard(peer.id)
        else:
            self.failed.pop(peer.id, None)
            self.changed |= self.present.add(peer.id)
        peer.status, peer.incarnation, peer.has_stale_incarnation = status, incarnation, False
        if status == "alive":
            peer.grace_ns = now_ns
        if status == "suspect":
            self.suspects += 1
            self.suspicions += 1
            peer.suspected_ns = now_ns
            self._timers.set(("suspicion", peer.id), self._due_ns(peer))

    def _due_ns(self, peer: Peer) -> int:
        since_ns = max(peer.suspected_ns, peer.last_ack_ns, self._guard.resumed_ns)
        since_ns += self._guard.refutation_slack_ns
        confirmed = peer.is_suspected_here and peer.suspected_by
        return since_ns + (min(self._interval_ns, self._suspicion_ns) if confirmed else self._suspicion_ns)

    def _end_suspicion(self, peer: Peer, *, withdrawn: bool) -> None:
        peer.is_suspected_here, peer.suspected_by = False, ""
        if peer.status == "suspect":
            self.suspects -= 1
            self.withdrawn += withdrawn
            self._timers.cancel(("suspicion", peer.id))

    def _forget(self, peer: Peer) -> None:
        self._end_suspicion(peer, withdrawn=False)
        self.changed |= self.present.discard(peer.id)
        self.failed.pop(peer.id, None)
        for kind in ("phi", "confirm"):
            self._timers.cancel((kind, peer.id))
        del self.by_id[peer.id]
