"""Two processes with one id: the one that started later steps aside.

If a record gives this node's id to another address, this node asks there. If an older process answers with this node's
id, this node leaves the pool above it, without a good-bye, and asks to join again. The hubs refuse it and say why as
long as the other process runs. If nobody answers, the record is refuted. No node stops because of what others say.

A hub asks, too, if a newcomer wants the id of a member, and no detector here can say whether that member is alive. The
answer proves more than a record does: that may be old, or forged.

Every node asks a member if others say that the member has another place now. If the member is not there any more, or no
longer in the pool, the record counts. Otherwise it counts only if the member says the same. If the record is of an
older process, the node asks that one, because the older process keeps the id.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from mpreg_core.contracts.events import NameConflict, Verdict
from mpreg_core.contracts.members import Member
from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.ids import NodeId
from mpreg_core.names import Endpoint, Plane
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.features.probes.reachability import Reachability
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.admission import Admission
from mpreg_node.kernel.events import IdConflictSeen, MemberIdContested, MoveSeen, NonMemberSeen
from mpreg_node.kernel.feature import CONTROL, Feature
from mpreg_node.kernel.frames import NodeHere, Refused, WhoIsThere
from mpreg_node.kernel.join import Joiner
from mpreg_node.kernel.member_table import listens_at
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.pools import Pools
from mpreg_node.kernel.record_trust import place_of
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.uplink import Uplink
from mpreg_node.wire.channels import CONTROL_CHANNEL

ANSWER_NS = NS_PER_S
"""How long the other process has to answer. If two nodes with one id cannot reach each other, they refute each other no
more often than this."""

OPEN_MAX = 64
"""Questions at a time."""

NOBODY = ""
"""The sender's id on these frames. Two processes may have the same id, and a node drops frames that claim to be its
own."""


class PendingQuery(NamedTuple):
    """`answered` says whether the answer of a node with this id is enough. If none is, `unanswered` is called."""

    id: str
    due_ns: int
    answered: Callable[[NodeHere], bool]
    unanswered: Callable[[], object]


class NodeIdConflicts(Feature):
    """`_open` are the questions by their tokens, in the order of their time."""

    def __init__(
        self,
        state: NodeState,
        pools: Pools,
        uplink: Uplink,
        joining: Joiner,
        admission: Admission,
        reachability: Reachability,
    ) -> None:
        self._reachability = reachability
        self._state = state
        self._pools = pools
        self._uplink = uplink
        self._joining = joining
        self._admission = admission
        self._encode = FrameEncoder(CONTROL_CHANNEL, NOBODY).encode
        self._open: dict[int, PendingQuery] = {}
        self.timed = (self,)
        self.events = {IdConflictSeen: self.on_seen, MemberIdContested: self.on_doubted, MoveSeen: self.on_moved}
        self.events[NonMemberSeen] = self.on_stranger
        self.frames = {
            CONTROL: {
                WhoIsThere: lambda _, asker, question: self.on_question(asker, question),
                NodeHere: lambda source, endpoint, answer: self.on_answer(answer),
            }
        }

    def on_seen(self, _: PoolStack, event: IdConflictSeen) -> None:
        """A record gives this node's id to an older process."""
        self._ask(event.record, partial(self._state.announce, above=event.record.incarnation), self._gives_way)

    def on_doubted(self, stack: PoolStack, event: MemberIdContested) -> None:
        """If the member does not answer, it has failed."""
        held = event.member
        failed = Verdict(held.id, "failed", held.incarnation, "no_answer", self._state.id)
        self._ask(held, partial(stack.on_verdict, failed), lambda answer: True)

    def on_moved(self, stack: PoolStack, event: MoveSeen) -> None:
        """A record gives a member another place."""
        record, held = event.record, stack.table.member(event.record.id)
        if held is None:
            return
        take = partial(stack.take, record, "moved", is_proven=True)

        def is_so(answer: NodeHere) -> bool:
            """A process keeps its protocols, so others are possible only after a new start."""
            member = answer.member
            is_possible = record.speaks == held.speaks or member.started_ms != held.started_ms
            return is_possible and member.started_ms == record.started_ms and place_of(member) == place_of(record)

        def answered(answer: NodeHere) -> bool:
            if is_so(answer) or (not is_older and stack.pool not in answer.pools):
                take()
            return True

        is_older = record.started_ms < held.started_ms
        self._ask(record if is_older else held, (lambda: None) if is_older else take, answered)

    def on_stranger(self, stack: PoolStack, event: NonMemberSeen) -> None:
        """A node may be a member that this one has forgotten. Then it says that it is in the pool."""

        def answered(answer: NodeHere) -> bool:
            if stack.pool in answer.pools:
                self._admission.take_back(stack, answer)
            return True

        self._ask_at(event.at, event.id, lambda: None, answered)

    def _ask(self, about: Member, unanswered: Callable[[], object], answered: Callable[[NodeHere], bool]) -> None:
        """Ask at the place of a record whether its node is there."""
        self._ask_at(Endpoint(about.address.host, about.address.membership), about.id, unanswered, answered)

    def _ask_at(
        self,
        at: Endpoint,
        node: NodeId,
        unanswered: Callable[[], object],
        answered: Callable[[NodeHere], bool],
    ) -> None:
        if len(self._open) < OPEN_MAX and all(question.id != node for question in self._open.values()):
            token = self._state.rng.getrandbits(63)
            self._open[token] = PendingQuery(node, self._state.now_ns + ANSWER_NS, answered, unanswered)
            self._send(at, WhoIsThere(token), "membership")

    def on_question(self, asker: Endpoint, question: WhoIsThere) -> None:
        """Say who this is, on the connection that asked."""
        self._reachability.expect_guest(question.token)
        me = self._state.own_record(self._state.upper)
        here = NodeHere(question.token, me, tuple(self._state.stacks), self._state.settings.federation)
        self._send(asker, here, self._state.sender_plane or "membership")

    def on_answer(self, answer: NodeHere) -> None:
        """A node is there. Raises `FrameError` if the certificate is that of another node."""
        self._state.check_owner(answer.member.id, answer.member)
        self._joining.on_here(answer)
        question = self._open.get(answer.token)
        if question is None or answer.member.id != question.id or self._state.phase == "stopped":
            return
        if question.answered(answer):
            del self._open[answer.token]

    @property
    def due_ns(self) -> int:
        """When the oldest question has waited long enough."""
        return next(iter(self._open.values())).due_ns if self._open else NEVER_NS

    def on_deadline(self) -> None:
        """Nobody answered."""
        for token, question in list(self._open.items()):
            if question.due_ns <= self._state.now_ns:
                del self._open[token]
                if self._state.phase != "stopped":
                    question.unanswered()

    def _send(self, to: Endpoint, message: WhoIsThere | NodeHere, plane: Plane) -> None:
        self._state.actions.append(Transmit((to,), plane, "stream", self._encode(message)))

    def _gives_way(self, answer: NodeHere) -> bool:
        """True if the process that answered is older: this node has stepped aside for it."""
        other, state, settings = answer.member, self._state, self._state.settings
        kept, refused = listens_at(other.address), listens_at(settings.address)
        if (other.started_ms, kept) >= (settings.started_ms, refused):
            return False
        reason = f"{state.id} is alive at {kept}, and was there first"
        state.emit(None, NameConflict(state.id, kept, refused, ours=True))
        upper = state.upper_stack()
        if upper is not None:
            self._pools.withdraw(upper, reason)
        if settings.tier == "global" and not state.stands_by:
            self._pools.enter("global", "global")
        self._uplink.move(None, reason)
        self._joining.start_anew()
        if self._joining.needed and not state.draining:
            state.set_phase("joining", reason)
        self._joining.on_refused(kept, Refused(state.upper, "id_in_use", reason, "give this node another id: node.id"))
        return True
