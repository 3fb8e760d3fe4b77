"""How much a pool keeps in the names of nodes that this node never heard itself.

Any member can write records in the name of others, also of nodes that do not exist. So these records share a bounded
room for each topic. Members that this node has heard always have room, and so have those of which a hub told. If the
room is full, the record of a node that is not there makes room for one that is.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from mpreg_core.ids import NodeId
from mpreg_core.limits import UNHEARD_BYTES_MAX
from mpreg_node.kernel.member_table import MemberTable

RECORD_BYTES, TIMES = 512, 16
"""What a record takes in memory: so much, and up to so many times what it takes on the wire. Short texts grow most."""

OLDEST_MAX = 64
"""So many of the oldest records are looked at to make room."""


class TopicQuota(NamedTuple):
    """The room of a topic. If only members tell there, a record of a node that is not there is of no use."""

    bytes_max: int = UNHEARD_BYTES_MAX
    is_for_members: bool = True


class UnverifiedQuota:
    """The rooms of one pool. `_taken` is what each node takes of them, by topic, and `_bytes` what all take."""

    def __init__(self, table: MemberTable) -> None:
        self._table = table
        self._taken: defaultdict[str, dict[NodeId, int]] = defaultdict(dict)
        self._bytes: defaultdict[str, int] = defaultdict(int)

    def has_room(self, topic: str, node: NodeId, size: int, room: TopicQuota) -> bool:
        """True if a record of so many bytes may be kept."""
        if self.is_known(node) or self._bytes[topic] + self._more(topic, node, size) <= room.bytes_max:
            return True
        return room.is_for_members and self._is_there(node) and self._useless(topic) is not None

    def keep(self, topic: str, node: NodeId, size: int, room: TopicQuota) -> Iterator[NodeId]:
        """A record is kept. Gives the nodes whose records make room for it."""
        if self.is_known(node):
            return
        self._bytes[topic] += self._more(topic, node, size)
        self._taken[topic][node] = _cost(size)
        while self._bytes[topic] > room.bytes_max and (useless := self._useless(topic)) is not None:
            self._bytes[topic] -= self._taken[topic].pop(useless)
            yield useless

    def forget(self, node: NodeId) -> None:
        """This node heard the other one, or keeps its records no longer."""
        for topic, taken in self._taken.items():
            self._bytes[topic] -= taken.pop(node, 0)

    def is_known(self, node: NodeId) -> bool:
        """True if the node exists: this node has heard it, or a hub told of it."""
        entry = self._table.get(node)
        return entry is not None and entry.teller is None

    def _useless(self, topic: str) -> NodeId | None:
        """A node that has a record and is not there."""
        oldest = islice(self._taken[topic], OLDEST_MAX)
        return next((node for node in oldest if not self._is_there(node)), None)

    def _is_there(self, node: NodeId) -> bool:
        member = self._table.member(node)
        return member is not None and member.status in ("alive", "suspect")

    def _more(self, topic: str, node: NodeId, size: int) -> int:
        return _cost(size) - self._taken[topic].get(node, 0)


def _cost(size: int) -> int:
    return RECORD_BYTES + TIMES * size
