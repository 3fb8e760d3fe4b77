"""A map from patterns to values that finds the patterns of a topic without looking at the others.

Patterns without wildcards are found by one hash lookup. The others are in a trie of words with lazy expansion (Leis et
al. 2013, "The Adaptive Radix Tree"): a branch with one pattern is that pattern itself. So most patterns need no node.
"""

from mpreg_core.names import matches

type Node = dict[str | None, Node | str]
"""Word -> the next node, or the only pattern with that prefix. The pattern that ends at this node is under None."""


class TopicTrie[ValueT]:
    """Values by pattern. Each pattern must pass `names.is_pattern`, and no value is None."""

    def __init__(self) -> None:
        self._values: dict[str, ValueT] = {}
        self._root: Node = {}
        self.get, self.items = self._values.get, self._values.items

    def __len__(self) -> int:
        return len(self._values)

    def put(self, pattern: str, value: ValueT) -> ValueT:
        """Set the value of a pattern, and return it."""
        if pattern not in self._values and _has_wildcard(pattern):
            self._insert(pattern)
        self._values[pattern] = value
        return value

    def remove(self, pattern: str) -> None:
        """Remove a pattern. Raises `KeyError` if it is absent."""
        del self._values[pattern]
        if not _has_wildcard(pattern):
            return
        node, path = self._root, []
        for word in (*pattern.split("."), None):
            path.append((node, word))
            child = node[word]
            if isinstance(child, str):
                break
            node = child
        for node, word in reversed(path):
            del node[word]
            if node:
                return

    def match(self, topic: str) -> list[ValueT]:
        """The values of the patterns that match a topic, each once."""
        values = self._values
        exact = values.get(topic)
        found = [] if exact is None or _has_wildcard(topic) else [exact]
        if self._root:
            found += map(values.__getitem__, self.wildcards(topic))
        return found

    def wildcards(self, topic: str) -> list[str]:
        """The patterns with a wildcard that match a topic, each once."""
        nodes, found = [self._root], []
        for word in (*topic.split("."), None):
            keys = (None, "#") if word is None else ("*", "#") if word in ("*", "#") else (word, "*", "#")
            children = [node[key] for node in nodes for key in keys if key in node]
            nodes = []
            for child in children:
                if not isinstance(child, str):
                    nodes.append(child)
                elif matches(child, topic):
                    found.append(child)
            if not nodes:
                break
        return found

    def _insert(self, pattern: str) -> None:
        node = self._root
        for depth, word in enumerate((*pattern.split("."), None), start=1):
            child = node.setdefault(word, pattern)
            if child == pattern:
                return
            if isinstance(child, str):  # two patterns share this branch now
                child = node[word] = {(*child.split("."), None)[depth]: child}
            node = child


def _has_wildcard(pattern: str) -> bool:
    return "*" in pattern or "#" in pattern
