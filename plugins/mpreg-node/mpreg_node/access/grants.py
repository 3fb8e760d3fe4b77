"""The grants of one role, indexed so that a lookup does not depend on their number."""

from collections.abc import Iterable, Mapping
from typing import Literal, get_args

from mpreg_client.messages.trie import TopicTrie
from mpreg_node.access.allowed_claims import Limits

Verb = Literal[
    "call", "serve", "publish", "subscribe", "read", "write", "lock", "count", "enqueue", "dequeue", "prioritize"
]

VERBS: tuple[Verb, ...] = get_args(Verb)

PATTERN_VERBS: tuple[Verb, ...] = ("call", "serve", "publish", "subscribe", "prioritize")
"""These take patterns in the syntax of topics. The others take prefixes."""


class Patterns:
    """The patterns of one verb."""

    def __init__(self, patterns: Iterable[str]) -> None:
        self.all = tuple(sorted(set(patterns)))
        self._trie: TopicTrie[str] = TopicTrie()
        for pattern in self.all:
            self._trie.put(pattern, pattern)

    def find(self, name: str) -> str | None:
        """Return the longest pattern that matches a name."""
        return max(self._trie.match(name), key=len, default=None)


class Prefixes:
    """The prefixes of one verb."""

    def __init__(self, prefixes: Iterable[str]) -> None:
        self.all = tuple(sorted(set(prefixes)))
        self._prefixes = frozenset(self.all)
        self._lengths = sorted({len(prefix) for prefix in self.all}, reverse=True)

    def find(self, name: str) -> str | None:
        """Return the longest prefix of a name."""
        for length in self._lengths:
            if name[:length] in self._prefixes:
                return name[:length]
        return None


class Grants:
    """What a role may do, by verb. Unless it `is_enforced`, its refusals are only reported."""

    def __init__(
        self, granted: Mapping[Verb, Iterable[str]], *, is_enforced: bool = True, limits: Limits | None = None
    ) -> None:
        self.limits = limits or Limits()
        self.is_enforced = is_enforced
        self.by_verb: dict[Verb, Patterns | Prefixes] = {
            verb: (Patterns if verb in PATTERN_VERBS else Prefixes)(granted.get(verb, ())) for verb in VERBS
        }


def intersection(one: str, other: str) -> str | None:
    """Return the pattern of the topics that match both patterns, or None if there is no such topic."""
    if other == "*.#":  # the same as `#`: a topic has at least one word
        return one
    left, right = one.split("."), other.split(".")
    words: list[str] = []
    while left != ["#"] and right != ["#"]:
        if not left or not right:
            return None if left or right else ".".join(words)
        mine, theirs = left.pop(0), right.pop(0)
        if mine != theirs and "*" not in (mine, theirs):
            return None
        words.append(theirs if mine == "*" else mine)
    return ".".join(words + (right if left == ["#"] else left))
