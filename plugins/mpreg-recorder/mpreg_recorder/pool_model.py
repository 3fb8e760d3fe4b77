"""Discrete-event model of a pool, to try another failure detector on the silences of a recording.

A frame of one detector means nothing to another one. So all members of the model run the new detector, and talk to each
other. While the recording says that a member was silent, its machine gets no call, and nobody gets its messages.
Nothing else fails: no other message is lost, and all members learn of a verdict at the same time.
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any

from msgspec import structs

from mpreg_core import Emit, Member, NodeId, Send, StrategyContext, Verdict
from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.bindings import StrategyBinding
from mpreg_recorder.reachability import Accusation, Silence

LATENCY_NS = 1_000_000
"""One-way latency of a message."""

HEARD_NS = 1_000_000_000
"""The shortest time between two reports to a detector that a frame came from the same member."""

SEVERITY = ("alive", "suspect", "failed")


class PoolModel:
    """The model of one pool. `accusations` has whom it suspected or declared failed."""

    def __init__(self, part: StrategyBinding, stack: Any, silences: Mapping[NodeId, Sequence[Silence]]) -> None:
        self._part = part
        self._stack = stack
        self._silences = silences
        self._members: dict[NodeId, Member] = {}
        self._machines: dict[NodeId, Any] = {}
        self._due_ns: dict[NodeId, int] = {}
        self._heard_ns: defaultdict[tuple[NodeId, NodeId], int] = defaultdict(lambda: -HEARD_NS)
        self._queue: list[tuple[int, int, Callable[..., None], tuple[Any, ...]]] = []
        self._numbers = count()
        self._now_ns = 0
        self.accusations: list[Accusation] = []

    def run(self, moves: Sequence[tuple[int, Member]], until_ns: int) -> None:
        """Run the model, with the recorded joins and leaves."""
        for at_ns, member in moves:
            self._schedule(at_ns, self._leave if member.status == "left" else self._join, member)
        for node in sorted({member.id for _, member in moves}):
            for silence in self._silences.get(node, ()):
                if silence.ended_ns is not None:
                    self._schedule(silence.ended_ns, self._wake, node)
                for reported_ns, trouble in silence.troubles:
                    self._schedule(reported_ns, self._call, self._stack.state.id, "on_evidence", node, trouble)
        while self._queue and self._queue[0][0] <= until_ns:
            self._now_ns, _, do, given = heappop(self._queue)
            do(*given)

    def _schedule(self, at_ns: int, do: Callable[..., None], *given: Any) -> None:
        heappush(self._queue, (at_ns, next(self._numbers), do, given))

    def _join(self, member: Member) -> None:
        if member.id in self._machines:
            return
        new = structs.replace(member, status="alive")
        stack = self._stack
        rng = Random(member.id)
        context = StrategyContext(
            new, stack.pool, stack.tier, rng, self._now_ns, federation=stack.state.settings.federation
        )
        self._machines[member.id] = self._part.create(context)
        self._due_ns[member.id] = NEVER_NS
        self._members[member.id] = new
        self._call(member.id, "on_members", tuple(self._members.values()))
        self._broadcast(new)

    def _leave(self, member: Member) -> None:
        if self._machines.pop(member.id, None) is not None:
            self._broadcast(member)
            del self._members[member.id]

    def _silence(self, node: NodeId) -> Silence | None:
        return next((each for each in self._silences.get(node, ()) if each.has(self._now_ns)), None)

    def _wake(self, node: NodeId) -> None:
        """End a member's silence: it learns what it has missed, and refutes any suspicion."""
        if node not in self._machines:
            return
        self._call(node, "on_members", tuple(self._members.values()))
        self._call(node, "on_deadline")
        self._refute(node)

    # machines

    def _call(self, node: NodeId, name: str, *given: Any) -> None:
        if node not in self._machines or self._silence(node):
            return
        machine = self._machines[node]
        effects = getattr(machine, name)(self._now_ns, *given)
        due_ns = machine.next_deadline()
        if due_ns is not None and due_ns != self._due_ns[node]:
            self._schedule(due_ns, self._on_deadline, node, due_ns)
        self._due_ns[node] = NEVER_NS if due_ns is None else due_ns
        for effect in effects:
            if isinstance(effect, Send):
                for to in effect.to:
                    self._schedule(self._now_ns + LATENCY_NS, self._arrive, node, to, effect)
            elif isinstance(effect, Emit) and isinstance(effect.event, Verdict):
                self._schedule(self._now_ns, self._apply_verdict, node, effect.event)

    def _on_deadline(self, node: NodeId, due_ns: int) -> None:
        if self._due_ns[node] == due_ns:
            self._call(node, "on_deadline")

    def _arrive(self, sender: NodeId, to: NodeId, sent: Send) -> None:
        silence = self._silence(to)
        if silence is None:
            self._call(to, "on_message", sender, sent.message)
            if self._now_ns - self._heard_ns[to, sender] >= HEARD_NS:
                self._heard_ns[to, sender] = self._now_ns
                self._call(to, "on_evidence", sender, "heard")
            return
        troubles = [trouble for reported_ns, trouble in silence.troubles if reported_ns <= self._now_ns]
        if troubles:
            self._call(sender, "on_evidence", to, troubles[-1])
        elif sent.lane == "stream" and silence.ended_ns is not None:
            self._schedule(silence.ended_ns, self._arrive, sender, to, sent)  # the connection has kept it

    # the table of the pool

    def _apply_verdict(self, by: NodeId, verdict: Verdict) -> None:
        held = self._members.get(verdict.peer)
        if held is None or verdict.incarnation < held.incarnation:
            return
        if verdict.status == "alive" or by == verdict.peer:
            self._refute(verdict.peer)
        elif SEVERITY.index(verdict.status) > SEVERITY.index(held.status):
            self.accusations.append(Accusation(self._now_ns, verdict.peer, verdict.status))
            self._broadcast(structs.replace(held, status=verdict.status))
            self._schedule(self._now_ns + LATENCY_NS, self._refute, verdict.peer)

    def _refute(self, node: NodeId) -> None:
        """Have a member refute a suspicion with a higher incarnation, unless it is silent."""
        held = self._members.get(node)
        if held is not None and held.status != "alive" and not self._silence(node):
            self._broadcast(structs.replace(held, status="alive", incarnation=held.incarnation + 1))

    def _broadcast(self, member: Member) -> None:
        self._members[member.id] = member
        for node in self._machines:
            self._call(node, "on_members", (member,))
