"""Node id conflicts: of two processes with one id, the one that started later yields.

If a record gives this node's id to another address, this node queries that address. If an older process responds with
this id, this node leaves the pool above without a `Goodbye`, and tries to join again. The hubs refuse it, with the
reason, as long as the other process runs. If nobody responds, the node refutes the record. A record alone never stops a
node.

A hub also queries a member if a joiner claims its id, and no detector here can probe that member. A response proves
more than a record, which may be old or forged.

Every node queries a member if a record moves it. If the member is no longer at its old address, or no longer in the
pool, the record counts. Otherwise it counts only if the member confirms it. If the record is of an older process, the
node queries that one, because the older process keeps the id.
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
from mpreg_node.kernel.events import IdConflictSeen, MemberIdContested, MoveSeen, NodeIdentified, NonMemberSeen
from mpreg_node.kernel.feature import CONTROL, Feature
from mpreg_node.kernel.frames import NodeHere, Refused, WhoIsThere
from mpreg_node.kernel.hierarchy.admission import Admission
from mpreg_node.kernel.hierarchy.join import Joiner
from mpreg_node.kernel.hierarchy.uplink import Uplink
from mpreg_node.kernel.member_table import listens_at
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.pools import Pools
from mpreg_node.kernel.record_trust import place_of
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Scheduled
from mpreg_node.wire.channels import CONTROL_CHANNEL

ANSWER_NS = NS_PER_S
"""Timeout of a query. Two nodes with one id that cannot reach each other refute each other at most this often."""

OPEN_MAX = 64
"""Limit of pending queries."""

NOBODY = ""
"""Sender id of these frames. Two processes may have the same id, and a node drops frames that claim its own."""


class PendingQuery(NamedTuple):
    """A `WhoIsThere` for the node `id`. `answered` is true if a response ends it; `unanswered` is the timeout."""

    id: str
    due_ns: int
    answered: Callable[[NodeHere], bool]
    unanswered: Callable[[], object]


class NodeIdConflicts(Feature, Scheduled):
    """Sends and serves identity queries. `_open` is token -> pending query, in the order of their deadlines."""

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
        self.events = {IdConflictSeen: self.on_seen, MemberIdContested: self.on_contested, MoveSeen: self.on_moved}
        self.events[NonMemberSeen] = self.on_non_member
        self.frames = {
            CONTROL: {
                WhoIsThere: lambda _, source, query: self.on_query(source, query),
                NodeHere: lambda source, endpoint, response: self.on_response(response),
            }
        }

    def on_seen(self, _: PoolStack, event: IdConflictSeen) -> None:
        """Query the older process to which a record gives this node's id."""
        self._query(event.record, partial(self._state.announce, above=event.record.incarnation), self._yield_id)

    def on_contested(self, stack: PoolStack, event: MemberIdContested) -> None:
        """Query a member whose id is contested, and declare it failed if it does not respond."""
        held = event.member
        failed = Verdict(held.id, "failed", held.incarnation, "no_answer", self._state.id)
        self._query(held, partial(stack.on_verdict, failed), lambda response: True)

    def on_moved(self, stack: PoolStack, event: MoveSeen) -> None:
        """Verify a record that moves a member."""
        record, held = event.record, stack.table.member(event.record.id)
        if held is None:
            return
        take = partial(stack.take, record, "moved", is_proven=True)

        def is_so(response: NodeHere) -> bool:
            """A process keeps its protocols, so others are possible only after a new start."""
            member = response.member
            is_possible = record.speaks == held.speaks or member.started_ms != held.started_ms
            return is_possible and member.started_ms == record.started_ms and place_of(member) == place_of(record)

        def answered(response: NodeHere) -> bool:
            if is_so(response) or (not is_older and stack.pool not in response.pools):
                take()
            return True

        is_older = record.started_ms < held.started_ms
        self._query(record if is_older else held, (lambda: None) if is_older else take, answered)

    def on_non_member(self, stack: PoolStack, event: NonMemberSeen) -> None:
        """Query a non-member, and readmit it if it is in the pool: this node had forgotten it."""

        def answered(response: NodeHere) -> bool:
            if stack.pool in response.pools:
                self._admission.take_back(stack, response)
            return True

        if event.plane in CONTROL.planes:
            self._query_at(event.at, event.plane, event.id, lambda: None, answered)

    def _query(self, about: Member, unanswered: Callable[[], object], answered: Callable[[NodeHere], bool]) -> None:
        """Query the address in a record."""
        at = Endpoint(about.address.host, about.address.membership)
        self._query_at(at, "membership", about.id, unanswered, answered)

    def _query_at(
        self,
        at: Endpoint,
        plane: Plane,
        node: NodeId,
        unanswered: Callable[[], object],
        answered: Callable[[NodeHere], bool],
    ) -> None:
        if len(self._open) < OPEN_MAX and all(query.id != node for query in self._open.values()):
            token = self._state.rng.getrandbits(63)
            self._open[token] = PendingQuery(node, self._state.now_ns + ANSWER_NS, answered, unanswered)
            self.reschedule()
            self._send(at, WhoIsThere(token), plane)

    def on_query(self, source: Endpoint, query: WhoIsThere) -> None:
        """Respond with this node's record, on the connection of the query."""
        self._reachability.expect_guest(query.token)
        me = self._state.own_record(self._state.upper)
        here = NodeHere(query.token, me, tuple(self._state.stacks), self._state.settings.federation)
        self._send(source, here, self._state.sender_plane or "membership")

    def on_response(self, response: NodeHere) -> None:
        """Handle a response. Raises `FrameError` if the certificate is that of another node."""
        self._state.check_owner(response.member.id, response.member)
        self._joining.on_here(response)
        self._state.emit(None, NodeIdentified(response))
        query = self._open.get(response.token)
        if query is None or response.member.id != query.id or self._state.phase == "stopped":
            return
        if query.answered(response):
            del self._open[response.token]
            self.reschedule()

    @property
    def due_ns(self) -> int:
        """The timeout of the oldest query."""
        return next(iter(self._open.values())).due_ns if self._open else NEVER_NS

    def on_deadline(self) -> None:
        """End the queries that have timed out."""
        for token, query in list(self._open.items()):
            if query.due_ns <= self._state.now_ns:
                del self._open[token]
                if self._state.phase != "stopped":
                    query.unanswered()

    def _send(self, to: Endpoint, message: WhoIsThere | NodeHere, plane: Plane) -> None:
        self._state.actions.append(Transmit((to,), plane, "stream", self._encode(message)))

    def _yield_id(self, response: NodeHere) -> bool:
        """Yield the id if the process that responded is older. Return True if this node did."""
        other, state, settings = response.member, self._state, self._state.settings
        kept, refused = listens_at(other.address), listens_at(settings.address)
        if (other.started_ms, kept) >= (settings.started_ms, refused):
            return False
        reason = f"{state.id} is already in use by a live node at {kept}"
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
