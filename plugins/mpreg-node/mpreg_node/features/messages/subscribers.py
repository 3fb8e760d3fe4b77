"""The subscribers of this node: plain ones, and members of queue groups."""

from collections import OrderedDict
from collections.abc import Callable
from itertools import count
from typing import NamedTuple

from mpreg_client.messages.trie import TopicTrie
from mpreg_client.wire.arguments import check_pattern
from mpreg_core.errors import InvalidInputError, OverloadedError
from mpreg_core.limits import SUBSCRIPTIONS_MAX
from mpreg_node.features.messages.interests import Interest
from mpreg_node.features.messages.records import TOPIC_CHARACTERS_MAX

type Turns = OrderedDict[int, int]
"""The subscribers of one interest: token -> the number of its last turn, the lowest first."""

type Load = Callable[[int], int]
"""Returns the load of a token."""


class Subscriber(NamedTuple):
    """A subscriber of this node: a plain one, or a member of a `queue` group, and maybe a `client`.

    If it `acknowledges`, it says when its program has read an at-least-once message.
    """

    pattern: str
    queue: str
    client: str
    acknowledges: bool


class Subscribers:
    """The subscribers by token, and by pattern and queue group."""

    def __init__(self) -> None:
        self._by_token: dict[int, Subscriber] = {}
        self._by_pattern: TopicTrie[dict[str, Turns]] = TopicTrie()
        self._tokens = count(1)
        self._turns = count()
        self.wildcards = self._by_pattern.wildcards

    def __len__(self) -> int:
        return len(self._by_token)

    def add(self, pattern: str, queue: str, client: str = "", *, acknowledges: bool = False) -> int:
        """Add a subscriber and return its token. Raises `InvalidInputError`, `OverloadedError`."""
        check_pattern(pattern)
        if len(pattern) > TOPIC_CHARACTERS_MAX or len(queue) > TOPIC_CHARACTERS_MAX:
            expected = f"a pattern and a queue of at most {TOPIC_CHARACTERS_MAX} characters each"
            raise InvalidInputError(f"expected {expected}, got {pattern!r:.80} and {queue!r:.80}")
        if len(self._by_token) >= SUBSCRIPTIONS_MAX:
            advice = "unsubscribe from some, or subscribe at another node"
            raise OverloadedError(f"{SUBSCRIPTIONS_MAX} subscriptions are open at this node; {advice}")
        token = next(self._tokens)
        self._by_token[token] = Subscriber(pattern, queue, client, acknowledges)
        queues = self._by_pattern.get(pattern) or self._by_pattern.put(pattern, {})
        queues.setdefault(queue, OrderedDict())[token] = next(self._turns)
        return token

    def remove(self, token: int) -> Interest:
        """Remove a subscriber and return its interest."""
        pattern, queue, *_ = self._by_token.pop(token)
        queues = self._by_pattern.get(pattern, {})
        del queues[queue][token]
        if not queues[queue]:
            del queues[queue]
        if not queues:
            self._by_pattern.remove(pattern)
        return pattern, queue

    def has(self, pattern: str, queue: str) -> bool:
        """True if a local subscriber has exactly this interest."""
        return queue in self._by_pattern.get(pattern, ())

    def interests(self) -> list[Interest]:
        """The interests of all local subscribers."""
        return [(pattern, queue) for pattern, queues in self._by_pattern.items() for queue in queues]

    def __contains__(self, token: int) -> bool:
        return token in self._by_token

    def __getitem__(self, token: int) -> Subscriber:
        return self._by_token[token]

    def acknowledging(self, topic: str) -> list[int]:
        """The subscribers of a topic that are in no queue group, and acknowledge what they read."""
        tokens = (token for queues in self._by_pattern.match(topic) for token in queues.get("", ()))
        return [token for token in tokens if self._by_token[token].acknowledges]

    def count(self, topic: str) -> int:
        """Count the subscribers of a topic that are in no queue group."""
        return sum(len(queues.get("", ())) for queues in self._by_pattern.match(topic))

    def queues(self, topic: str) -> set[str]:
        """The queue groups with a member here that wants a topic."""
        return {queue for queues in self._by_pattern.match(topic) for queue in queues if queue}

    def members(self, queue: str, topic: str) -> set[int]:
        """The members of a queue group that want a topic."""
        return {token for queues in self._by_pattern.match(topic) for token in queues.get(queue, ())}

    def choose(self, queue: str, topic: str, load: Load = lambda token: 0) -> int | None:
        """Return the member of a queue group that matches the topic and has the least load. Equal ones take turns."""
        wanting = [queues[queue] for queues in self._by_pattern.match(topic) if queue in queues]
        if not wanting:
            return None
        turns = min(wanting, key=lambda each: next(iter(each.values())))
        if load(token := next(iter(turns))):
            members = ((load(token), turn, token, each) for each in wanting for token, turn in each.items())
            *_, token, turns = min(members)
        del turns[token]
        turns[token] = next(self._turns)
        return token
