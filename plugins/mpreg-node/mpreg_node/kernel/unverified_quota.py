"""Memory quota for the gossip records of unverified nodes: those that never sent this node a frame.

Any member can write records in the name of others, also of nodes that do not exist. So these records share a quota for
each topic. Members that have sent a frame, and those that a hub reported, are exempt. If the quota is used up, the
record of a present member evicts that of an absent node.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from mpreg_core.ids import NodeId
from mpreg_core.limits import UNHEARD_BYTES_MAX
from mpreg_node.kernel.member_table import MemberTable

RECORD_BYTES, TIMES = 512, 16
"""Memory of a record: a fixed overhead, and the largest ratio to its size on the wire. Short texts grow most."""

OLDEST_MAX = 64
"""Oldest records examined for eviction."""


class TopicQuota(NamedTuple):
    """The quota of a topic. If only members write there, the record of an absent node may be evicted."""

    bytes_max: int = UNHEARD_BYTES_MAX
    is_for_members: bool = True


class UnverifiedQuota:
    """The quota accounts of one pool. `_taken` is topic -> node -> bytes, and `_bytes` the sum for each topic."""

    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self._taken: defaultdict[str, dict[NodeId, int]] = defaultdict(dict)
        self._bytes: defaultdict[str, int] = defaultdict(int)

    def has_room(self, topic: str, node: NodeId, size: int, quota: TopicQuota) -> bool:
        """True if a record of this size fits the quota."""
        if self.is_known(node) or self._bytes[topic] + self._more(topic, node, size) <= quota.bytes_max:
            return True
        return quota.is_for_members and self._is_present(node) and self._evictable(topic) is not None

    def keep(self, topic: str, node: NodeId, size: int, quota: TopicQuota) -> Iterator[NodeId]:
        """Charge a stored record, and yield the nodes whose records are evicted for it."""
        if self.is_known(node):
            return
        self._bytes[topic] += self._more(topic, node, size)
        self._taken[topic][node] = _cost(size)
        while self._bytes[topic] > quota.bytes_max and (evicted := self._evictable(topic)) is not None:
            self._bytes[topic] -= self._taken[topic].pop(evicted)
            yield evicted

    def forget(self, node: NodeId) -> None:
        """Release a node's charges: it is verified now, or its records are gone."""
        for topic, taken in self._taken.items():
            self._bytes[topic] -= taken.pop(node, 0)

    def is_known(self, node: NodeId) -> bool:
        """True if the node is verified: it has sent a frame, or a hub reported it."""
        entry = self._table.get(node)
        return entry is not None and entry.reporter is None

    def _evictable(self, topic: str) -> NodeId | None:
        """Return an absent node that has a record, if there is one among the oldest."""
        oldest = islice(self._taken[topic], OLDEST_MAX)
        return next((node for node in oldest if not self._is_present(node)), None)

    def _is_present(self, node: NodeId) -> bool:
        member = self._table.member(node)
        return member is not None and member.status in ("alive", "suspect")

    def _more(self, topic: str, node: NodeId, size: int) -> int:
        return _cost(size) - self._taken[topic].get(node, 0)


def _cost(size: int) -> int:
    return RECORD_BYTES + TIMES * size
