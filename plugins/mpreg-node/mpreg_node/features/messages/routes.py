"""The routing table for messages in one pool: the interests of its members, indexed by pattern."""

from collections.abc import Collection, Iterable, Iterator, Mapping

from mpreg_client.messages.trie import TopicTrie
from mpreg_core.ids import NodeId
from mpreg_node.features.messages.interests import FILTER_KEY, Filter, read_key

type Entry = tuple[str, NodeId] | dict[str, dict[NodeId, None]]
"""The members that have one pattern, by queue group. Most patterns have one, and a pair takes an eighth of the room."""


class Routes:
    """The index of the members' rows. A member with a filter is in `filters`, too."""

    def __init__(self) -> None:
        self._trie: TopicTrie[Entry] = TopicTrie()
        self.filters: dict[NodeId, Filter] = {}
        self.wildcards = self._trie.wildcards

    def apply(self, node: NodeId, keys: Iterable[str], rows: Mapping[str, bytes]) -> None:
        """Some keys of a member's table have changed. `rows` is the table as it is now."""
        for key in keys:
            if key != FILTER_KEY:
                (self._add if key in rows else self._remove)(node, *read_key(key))
            elif key in rows:
                self.filters[node] = Filter(rows[key])
            else:
                self.filters.pop(node, None)

    def nodes(self, pattern: str, queue: str) -> Collection[NodeId]:
        """The members that have exactly this interest."""
        entry = self._trie.get(pattern)
        return () if entry is None else _nodes(entry, queue)

    def wanting(self, topic: str, queue: str) -> set[NodeId]:
        """The members that want a topic for a queue group, or for plain subscribers if that is empty."""
        found = {node for entry in self._trie.match(topic) for node in _nodes(entry, queue)}
        if self.filters and not queue:
            found.update(node for node, each in self.filters.items() if each.may_want(topic))
        return found

    def groups(self, topic: str) -> Iterator[tuple[str, NodeId]]:
        """The queue groups that want a topic, with their members. A pair comes once for each pattern."""
        for entry in self._trie.match(topic):
            if isinstance(entry, dict):
                yield from ((queue, node) for queue, nodes in entry.items() if queue for node in nodes)
            elif entry[0]:
                yield entry

    def _add(self, node: NodeId, pattern: str, queue: str) -> None:
        entry = self._trie.get(pattern)
        if entry is None:
            self._trie.put(pattern, (queue, node))
            return
        if isinstance(entry, tuple):
            entry = {entry[0]: {entry[1]: None}}
            self._trie.put(pattern, entry)
        entry.setdefault(queue, {})[node] = None

    def _remove(self, node: NodeId, pattern: str, queue: str) -> None:
        entry = self._trie.get(pattern)
        if entry is None or node not in _nodes(entry, queue):
            return
        if isinstance(entry, dict):
            del entry[queue][node]
            if not entry[queue]:
                del entry[queue]
            if entry:
                return
        self._trie.remove(pattern)


def _nodes(entry: Entry, queue: str) -> Collection[NodeId]:
    if isinstance(entry, dict):
        return entry.get(queue, ())
    return entry[1:] if entry[0] == queue else ()
