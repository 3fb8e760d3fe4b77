"""Fan-out of a message: the local subscribers, and the pool members that lead to other subscribers.

`propagation.py` keeps the routes. A leaf whose gateway is alive uses none: it sends all messages there.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

from mpreg_core.contracts.events import Published
from mpreg_core.errors import InvalidInputError, OverloadedError
from mpreg_core.ids import NodeId
from mpreg_node.features.messages.bound_queues import BINDINGS, BoundQueues
from mpreg_node.features.messages.propagation import Propagation
from mpreg_node.features.messages.queries import ReceiverCache
from mpreg_node.features.messages.records import MessageRecord, Receivers
from mpreg_node.features.messages.routes import Routes
from mpreg_node.features.messages.subscribers import Load, Subscribers
from mpreg_node.features.shared.notices import Counts, is_expected, is_present
from mpreg_node.features.shared.tables import Tables
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

TOPICS_REMEMBERED_MAX = 4_096


class GroupAssignment(NamedTuple):
    """Receivers of a message for its queue groups: local subscriber tokens by group, and groups by next hop."""

    here: dict[str, int]
    elsewhere: dict[NodeId, set[str]]


class Fanout:
    """Computes the receivers of a topic from the local subscribers and the routes.

    `on_announced` is called after a change of subscribers has been announced to the pools.
    """

    def __init__(self, state: NodeState, tables: Tables, on_announced: Callable[[], None]) -> None:
        self._state = state
        self.local = Subscribers()
        self.answers = ReceiverCache(state)
        self.propagation = Propagation(state, tables, self.local, self._changed, on_announced)
        self.bound = BoundQueues(state, self.local, self.propagation)
        self.wanting = lru_cache(TOPICS_REMEMBERED_MAX)(self._wanting)
        self._known = lru_cache(TOPICS_REMEMBERED_MAX)(self._count_known)
        self._groups = lru_cache(TOPICS_REMEMBERED_MAX)(self._known_groups)
        self.wildcards = lru_cache(TOPICS_REMEMBERED_MAX)(self._wildcards)

    def subscribe(self, pattern: str, queue: str = "", client: str = "", *, acknowledges: bool = False) -> int:
        """Add a local subscriber, perhaps to the queue group `queue`, and return its token. Raises `MpregError`."""
        if queue.startswith(BINDINGS):
            raise InvalidInputError(f"expected a queue group that does not begin with {BINDINGS}, got {queue!r:.80}")
        try:
            token = self.local.add(pattern, queue, client, acknowledges=acknowledges)
        except OverloadedError:  # a client that renews its subscriptions here waits for no answer
            self._state.exceeded("SUBSCRIPTIONS_MAX")
            raise
        self.propagation.on_local(pattern, queue)
        return token

    def unsubscribe(self, token: int) -> None:
        """Remove a subscriber, unless it was ended already because it had stalled."""
        if token in self.local:
            self.propagation.on_local(*self.local.remove(token))

    def _changed(self) -> None:
        self.wanting.cache_clear()
        self._known.cache_clear()
        self._groups.cache_clear()
        self.wildcards.cache_clear()
        self.answers.follow(self.propagation.gateway if self.propagation.is_gateway_alive else None)

    def is_gateway(self, node: NodeId) -> bool:
        """True if this node is a leaf whose default route goes to that hub."""
        gateway = self.propagation.gateway
        return gateway is not None and gateway.id == node

    def _wildcards(self, topic: str) -> str:
        """List the subscribed patterns with a wildcard that match a topic, here and behind any member."""
        tables: list[Subscribers | Routes] = [self.local, *(pool.routes for pool in self.propagation.pools.values())]
        return ", ".join(sorted({pattern for table in tables for pattern in table.wildcards(topic)}))

    # plain subscribers

    def _wanting(self, stack: PoolStack, topic: str, counts: Counts) -> Sequence[NodeId]:
        """The members of a pool that get a topic for plain subscribers. A gateway gets all topics."""
        gateway = self.propagation.gateway
        default = {gateway.id} if gateway is not None and counts(stack, gateway.id) else set()
        return sorted(self._routed(stack, topic, "", counts) | default)

    def _routed(self, stack: PoolStack, topic: str, queue: str, counts: Counts) -> set[NodeId]:
        if self.propagation.is_gateway_alive:
            return set()
        return {node for node in self.propagation.pools[stack.pool].routes.wanting(topic, queue) if counts(stack, node)}

    # receiver counts

    def receivers(self, topic: str) -> int:
        """Count the receivers of a topic, as far as this node knows.

        Each of its own subscribers, each other node behind which there are some, and each queue group counts as one.
        """
        answer = self.answers.get(topic)
        if answer is None:
            return self._known(topic)
        return self.local.count(topic) + answer.nodes + len(self.groups(topic))

    def _count_known(self, topic: str) -> int:
        stacks = self._state.lowest_first()
        others = {node for stack in stacks for node in self._routed(stack, topic, "", is_expected)}
        return self.local.count(topic) + len(others) + len(self._groups(topic))

    def answer(self, topic: str, leaf: NodeId) -> Receivers:
        """The receivers of a leaf's message outside that leaf. This hub counts as one, with all that is beyond it."""
        stacks = self._state.lowest_first()
        nodes = {
            node if stack.tier == "local" else self._state.id
            for stack in stacks
            for node in self.wanting(stack, topic, is_expected)
        }
        if self.local.count(topic):
            nodes.add(self._state.id)
        groups = self._own_groups(topic).union(self._behind(stacks, topic, is_expected, but=leaf))
        return Receivers(topic, len(nodes - {leaf}), tuple(sorted(groups)))

    # queue groups

    def groups(self, topic: str) -> frozenset[str]:
        """The queue groups that want a topic, here and behind any member."""
        answer = self.answers.get(topic)
        return self._groups(topic) if answer is None else frozenset(answer.groups).union(self._own_groups(topic))

    def _known_groups(self, topic: str) -> frozenset[str]:
        return frozenset(self._behind(self._state.lowest_first(), topic, is_expected)).union(self._own_groups(topic))

    def _own_groups(self, topic: str) -> set[str]:
        """The queue groups that this node knows without a route: those with a member here, and bound queues."""
        return self.local.queues(topic).union(self.bound.matching(topic))

    def _behind(
        self, stacks: Sequence[PoolStack], topic: str, counts: Counts, but: NodeId = ""
    ) -> dict[str, set[NodeId]]:
        """Queue group -> the members of some pools that lead to one of its subscribers."""
        found: dict[str, set[NodeId]] = {}
        for stack in () if self.propagation.is_gateway_alive else stacks:
            for queue, node in self.propagation.pools[stack.pool].routes.groups(topic):
                if node != but and counts(stack, node):
                    found.setdefault(queue, set()).add(node)
        return found

    def share(
        self, topic: str, stacks: Sequence[PoolStack], served: Sequence[str], but: NodeId = ""
    ) -> GroupAssignment:
        """Assign each queue group that is not `served` to a local subscriber, else to a random next hop."""
        share = GroupAssignment({}, {})
        behind = self._behind(stacks, topic, is_present, but)
        for queue in sorted(self.local.queues(topic).union(behind).difference(served)):
            if queue.startswith(BINDINGS):  # the message's first node has spooled it for that queue
                continue
            token = self.local.choose(queue, topic)
            if token is not None:
                share.here[queue] = token
            else:
                share.elsewhere.setdefault(self._state.rng.choice(sorted(behind[queue])), set()).add(queue)
        return share

    def serving(
        self, stacks: Sequence[PoolStack], group: str, topic: str, but: NodeId
    ) -> tuple[PoolStack, NodeId] | None:
        """Return a next hop in `stacks` for a queue group, else the gateway.

        It is chosen at random. A failed hub is chosen only if no present member qualifies.
        """
        behind = [
            (stack, node) for stack in stacks for node in sorted(self._routed(stack, topic, group, is_expected) - {but})
        ]
        best = [candidate for candidate in behind if is_present(*candidate)] or behind
        if best:
            return self._state.rng.choice(best)
        gateway = self.propagation.gateway
        return (stacks[0], gateway.id) if stacks and gateway is not None else None

    def has_remote_member(self, group: str, topic: str, but: NodeId) -> bool:
        """True if a present member of a pool leads to a subscriber of a queue group."""
        if (answer := self.answers.get(topic)) is not None:
            return group in answer.groups
        return group in self._behind(self._state.lowest_first(), topic, is_present, but)

    def give(self, record: MessageRecord, group: str, load: Load) -> int | None:
        """Deliver a message to a local member of a queue group. Return its token, if there is one."""
        token = self.local.choose(group, record.topic, load)
        if token is None:
            return None
        event = Published(
            record.id,
            record.topic,
            record.payload,
            record.origin,
            (token,),
            plain=False,
            identity=record.identity,
            headers=record.headers,
            at_least_once=True,
        )
        self._state.emit(None, event)
        return token
