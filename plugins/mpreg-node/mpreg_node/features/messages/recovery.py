"""Recovery of the interests of failed hubs.

Messages that must arrive are kept for the subscribers behind a failed hub, which may only be cut off. A hub that has
restarted or moved meanwhile has no table of that hub, and cannot get one from it. So it asks other members for their
copy. If that copy is wrong, its writer corrects it when it is back, as any other copy.
"""

from collections import Counter
from itertools import pairwise

from mpreg_core.contracts.events import MemberChanged
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.toolbox.silence import silence_ns_max
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.features.messages.records import INTEREST_TABLE, TOPIC_CHARACTERS_MAX, InterestsCopy, InterestsQuery
from mpreg_node.features.shared.tables import Page, Table
from mpreg_node.kernel.pacer import Pacer
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer
from mpreg_node.wire.channels import CONTROL_CHANNEL

AGAIN_NS = 500 * NS_PER_MS
TRIES = 6
"""Nobody has a copy of a table that was always empty, so the queries must end."""

PAGE_ROWS = 256
PAGE_NS = silence_ns_max(PAGE_ROWS * TOPIC_CHARACTERS_MAX)


class InterestRecovery(Timer):
    """Asks for copies, and answers such queries."""

    def __init__(self, state: NodeState, table: Table, pacer: Pacer) -> None:
        self._pacer = pacer
        self._state = state
        self._table = table
        self._tries: Counter[tuple[PoolId, NodeId]] = Counter()
        self._asked: dict[tuple[PoolId, NodeId], set[NodeId]] = {}  # whose answer counts
        self._copying: dict[tuple[PoolId, NodeId], int] = {}  # until when the next page may come, ns

    def on_member(self, _: PoolStack, event: MemberChanged) -> None:
        """A hub has failed, or another one has come that may have a copy."""
        if "cluster" not in (event.member.tier, self._state.settings.tier) and event.change != "updated":
            self._tries.clear()
            self.due_ns = min(self.due_ns, self._state.now_ns)

    def on_deadline(self) -> None:
        """Ask the next member, the oldest first, for each table that is missing."""
        self._copying = {key: until_ns for key, until_ns in self._copying.items() if until_ns > self._state.now_ns}
        asked, self._asked = self._asked, {key: self._asked[key] for key in self._copying}
        self.due_ns = min(self._copying.values(), default=NEVER_NS)
        for stack in self._state.lowest_first():
            members = (entry.member for entry in stack.table if entry.member.id != self._state.id)
            hubs = [member for member in members if member.tier != "cluster"]
            peers = sorted((hub for hub in hubs if hub.status == "alive"), key=lambda hub: (hub.started_ms, hub.id))
            for hub in hubs if peers else ():
                key = stack.pool, hub.id
                if self._is_missing(stack, hub) and self._tries[key] < TRIES and key not in self._copying:
                    peer = peers[self._tries[key] % len(peers)]
                    self._tries[key] += 1
                    self._asked[key] = {*asked.get(key, ()), peer.id}
                    self._state.send((peer.address,), CONTROL_CHANNEL, "gossip", InterestsQuery(*key))
                    self.due_ns = self._state.now_ns + AGAIN_NS

    def _is_missing(self, stack: PoolStack, hub: Member) -> bool:
        replica = self._table.replicas(stack).get(hub.id)
        return hub.status == "failed" and (replica is None or replica.snapshot is not None)

    def on_query(self, source: NodeId, query: InterestsQuery) -> None:
        """Send another hub of the pool this node's copy, if there is one."""
        stack = self._state.stacks.get(query.pool)
        if stack is None:
            return
        asker, replica = stack.table.member(source), self._table.replicas(stack).get(query.node)
        if asker is None or asker.tier == "cluster" or replica is None:
            return
        rows = list(replica.rows.items())
        if self._pacer.is_underway(source, "gossip", (query, len(rows))):
            return
        for at, end in pairwise((0, *range(1, len(rows), PAGE_ROWS), len(rows))):  # a short first page ends the queries
            page = InterestsCopy(
                stack.pool, query.node, replica.started_ms, dict(rows[at:end]), not at, end == len(rows)
            )
            self._pacer.send(asker, "gossip", (query, end), page, sum(len(key) + len(row) for key, row in rows[at:end]))

    def on_copy(self, source: NodeId, copy: InterestsCopy) -> None:
        """Take a page as if the failed hub had sent it."""
        stack, key = self._state.stacks.get(copy.pool), (copy.pool, copy.node)
        if stack is None or source not in self._asked.get(key, ()):
            return
        hub = stack.table.member(copy.node)
        if hub is not None and hub.started_ms == copy.started_ms and self._is_missing(stack, hub):
            page = Page(INTEREST_TABLE, stack.tier, hub.started_ms, dict(copy.rows), copy.is_first, copy.is_last)
            if copy.is_first or hub.id in self._table.replicas(stack):
                self._asked[key], self._copying[key] = {source}, self._state.now_ns + PAGE_NS
                self._table.on_rows(stack, hub, page)
