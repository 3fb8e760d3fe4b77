"""Who gets a message: subscribers of this node, and the members of its pools behind which there are some.

`propagation.py` keeps the routes. A leaf whose gateway is alive uses none: it sends all messages there.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

from mpreg_core.contracts.events import Published
from mpreg_core.errors import OverloadedError
from mpreg_core.ids import NodeId
from mpreg_node.features.messages.propagation import Propagation
from mpreg_node.features.messages.queries import Answers
from mpreg_node.features.messages.records import MessageRecord, Receivers
from mpreg_node.features.messages.subscribers import Subscribers
from mpreg_node.features.notices import Counts, is_expected, is_present
from mpreg_node.features.tables import Tables
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState

TOPICS_REMEMBERED_MAX = 4_096


class Share(NamedTuple):
    """Who gets a message for the queue groups: subscribers of this node by group, and other nodes with their groups."""

    here: dict[str, int]
    elsewhere: dict[NodeId, set[str]]


class Audience:
    """Answers from the subscribers of this node and from the routes.

    `on_told` is called when subscribers came or went, once the pools have been told.
    """

    def __init__(self, state: NodeState, tables: Tables, on_told: Callable[[], None]) -> None:
        self._state = state
        self.local = Subscribers()
        self.answers = Answers(state)
        self.propagation = Propagation(state, tables, self.local, self._changed, on_told)
        self.wanting = lru_cache(TOPICS_REMEMBERED_MAX)(self._wanting)
        self._known = lru_cache(TOPICS_REMEMBERED_MAX)(self._count_known)

    def subscribe(self, pattern: str, queue: str = "", client: str = "") -> int:
        """Somebody at this node wants messages, of a `queue` group its share; gives a token. Raises `MpregError`."""
        try:
            token = self.local.add(pattern, queue, client)
        except OverloadedError:  # a client that renews its subscriptions here waits for no answer
            self._state.exceeded("SUBSCRIPTIONS_MAX")
            raise
        self.propagation.on_local(pattern, queue)
        return token

    def unsubscribe(self, token: int) -> None:
        self.propagation.on_local(*self.local.remove(token))

    def _changed(self) -> None:
        self.wanting.cache_clear()
        self._known.cache_clear()
        self.answers.follow(self.propagation.gateway if self.propagation.is_gateway_alive else None)

    def is_gateway(self, node: NodeId) -> bool:
        """True if this node is a leaf whose default route goes to that hub."""
        gateway = self.propagation.gateway
        return gateway is not None and gateway.id == node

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

    # how many

    def receivers(self, topic: str) -> int:
        """How many wait for a topic, as far as this node knows.

        Each of its own subscribers, each other node behind which there are some, and each queue group counts as one.
        """
        answer = self.answers.get(topic)
        if answer is None:
            return self._known(topic)
        return self.local.count(topic) + answer.nodes + len(self.local.queues(topic).union(answer.groups))

    def _count_known(self, topic: str) -> int:
        stacks = self._state.lowest_first()
        others = {node for stack in stacks for node in self._routed(stack, topic, "", is_expected)}
        groups = self.local.queues(topic).union(self._behind(stacks, topic, is_expected))
        return self.local.count(topic) + len(others) + len(groups)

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
        groups = self.local.queues(topic).union(self._behind(stacks, topic, is_expected, but=leaf))
        return Receivers(topic, len(nodes - {leaf}), tuple(sorted(groups)))

    # queue groups

    def groups(self, topic: str) -> set[str]:
        """The queue groups that want a topic, here and behind any member."""
        answer = self.answers.get(topic)
        behind = answer.groups if answer is not None else self._behind(self._state.lowest_first(), topic, is_expected)
        return self.local.queues(topic).union(behind)

    def _behind(
        self, stacks: Sequence[PoolStack], topic: str, counts: Counts, but: NodeId = ""
    ) -> dict[str, set[NodeId]]:
        """The members of some pools behind which there is somebody of a queue group, by group."""
        found: dict[str, set[NodeId]] = {}
        for stack in () if self.propagation.is_gateway_alive else stacks:
            for queue, node in self.propagation.pools[stack.pool].routes.groups(topic):
                if node != but and counts(stack, node):
                    found.setdefault(queue, set()).add(node)
        return found

    def share(self, topic: str, stacks: Sequence[PoolStack], served: Sequence[str], but: NodeId = "") -> Share:
        """Choose who gets a message of each queue group that is not `served`: a member here, else a node by chance."""
        share = Share({}, {})
        behind = self._behind(stacks, topic, is_present, but)
        for queue in sorted(self.local.queues(topic).union(behind).difference(served)):
            token = self.local.choose(queue, topic)
            if token is not None:
                share.here[queue] = token
            else:
                share.elsewhere.setdefault(self._state.rng.choice(sorted(behind[queue])), set()).add(queue)
        return share

    def serving(
        self, stacks: Sequence[PoolStack], group: str, topic: str, but: NodeId
    ) -> tuple[PoolStack, NodeId] | None:
        """A member of one of some pools behind which there is somebody of a queue group. Else the gateway.

        One that is there before a failed hub, else by chance.
        """
        behind = [
            (stack, node) for stack in stacks for node in sorted(self._routed(stack, topic, group, is_expected) - {but})
        ]
        best = [place for place in behind if is_present(*place)] or behind
        if best:
            return self._state.rng.choice(best)
        gateway = self.propagation.gateway
        return (stacks[0], gateway.id) if stacks and gateway is not None else None

    def give(self, record: MessageRecord, group: str) -> str | None:
        """Give a message to the member of a queue group here whose turn it is, if there is one.

        Gives the client that is to acknowledge it; empty for a member in this process, which has it.
        """
        token = self.local.choose(group, record.topic)
        if token is None:
            return None
        event = Published(record.id, record.topic, record.payload, record.origin, (token,), plain=False)
        self._state.emit(None, event)
        return self.local.client(token)
