"""Job queues that are bound to topic patterns. To routing, each one is a queue group.

The hubs of the queue's pool are the members of that group, and their interests are the routes to it. Interests end with
their processes. So each node also knows the bindings from its disk (`state/binding_keys.py`), and spools messages for a
queue to which no route leads. `docs/decisions/0023-bindings.md` has the reasons.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b

from msgspec import Struct, msgpack

from mpreg_client.messages.trie import TopicTrie
from mpreg_core.errors import MpregError, OverloadedError
from mpreg_core.ids import PoolId
from mpreg_core.names import Name
from mpreg_core.units import NS_PER_S
from mpreg_node.features.messages.propagation import Propagation
from mpreg_node.features.messages.records import MessageRecord, Pattern
from mpreg_node.features.messages.spool import SpoolEntry
from mpreg_node.features.messages.subscribers import Subscribers
from mpreg_node.kernel.feature import Problem
from mpreg_node.kernel.state import NodeState

BINDINGS = "mpreg.bindings/"
"""Prefix of the keys of bindings, and of the queue groups of bound queues. A digest follows: names may be too long."""

STALLED_NS = 15 * NS_PER_S
"""A message that has waited this long for its queue is reported."""

UNBOUND_NS = 30 * NS_PER_S
"""Time for which messages outlast their binding, whose key may be missing only during a restore."""

UNBOUND_KEPT_NS = 600 * NS_PER_S
"""Time for which the end of a binding is remembered, for messages that are still on their way."""

NAMED_MAX = 3


class Binding(Struct, frozen=True):
    """A pattern of one queue of a pool. It is the value of its `key`."""

    pool: Name
    queue: Name
    pattern: Pattern

    @property
    def key(self) -> str:
        return _name_of(self.pool, self.queue, self.pattern)

    @property
    def group(self) -> str:
        """The queue group. All patterns of a queue share it, so a message that matches several makes one job."""
        return _name_of(self.pool, self.queue)


def _name_of(*parts: str) -> str:
    return BINDINGS + blake2b(msgpack.encode(parts), digest_size=12).hexdigest()


type Enqueue = Callable[[Binding, MessageRecord, Callable[[object], None]], bool]
"""Makes a job of a message, and calls back with a result or an `MpregError`. False if another hub must do that."""


class BoundQueues:
    """The bindings of the federation, `by_key`, and this hub's part in the groups of its pools' queues."""

    def __init__(self, state: NodeState, local: Subscribers, propagation: Propagation) -> None:
        self._state = state
        self._local = local
        self._propagation = propagation
        self.by_key: dict[str, Binding] = {}
        self._by_pattern: TopicTrie[dict[str, Binding]] = TopicTrie()  # then by group
        self._pools: dict[PoolId, Enqueue] = {}
        self._tokens: dict[str, int] = {}  # key -> this hub's subscription
        self._unbound_ns: dict[str, int] = {}  # group -> when it last lost a binding
        self._errors: dict[str, str] = {}  # group -> why the last job was not stored here

    def matching(self, topic: str) -> dict[str, Binding]:
        """Return a binding of each queue that wants a topic, by group."""
        if not self.by_key:
            return {}
        return {group: it for groups in self._by_pattern.match(topic) for group, it in groups.items()}

    def of_pool(self, pool: PoolId) -> list[Binding]:
        return [it for it in self.by_key.values() if it.pool == pool]

    def is_unbound(self, entry: SpoolEntry) -> bool:
        """True if this node saw the binding of a message end. If it only knows none, the key may be on its way."""
        now_ns, group = self._state.now_ns, entry.kept.group
        since_ns = max(entry.since_ns, self._unbound_ns.get(group, now_ns))
        return now_ns - since_ns >= UNBOUND_NS and group not in self.matching(entry.kept.record.topic)

    # changes

    def add(self, binding: Binding) -> None:
        self.by_key[binding.key] = binding
        groups = self._by_pattern.get(binding.pattern) or self._by_pattern.put(binding.pattern, {})
        groups[binding.group] = binding
        self._update_interest(binding)

    def remove(self, key: str) -> None:
        binding = self.by_key.pop(key)
        groups = self._by_pattern.get(binding.pattern, {})
        del groups[binding.group]
        if not groups:
            self._by_pattern.remove(binding.pattern)
        self._unbound_ns[binding.group] = self._state.now_ns
        self._update_interest(binding)

    def serve(self, pool: PoolId, enqueue: Enqueue | None) -> None:
        """Take messages for the queues of a pool, or stop that. A leaf passes them to its hub instead."""
        if enqueue is None or self._propagation.is_leaf:
            self._pools.pop(pool, None)
        else:
            self._pools[pool] = enqueue
        for binding in self.of_pool(pool):
            self._update_interest(binding)

    def _update_interest(self, binding: Binding) -> None:
        key = binding.key
        if key in self._tokens:
            self._local.remove(self._tokens.pop(key))
        if key in self.by_key and binding.pool in self._pools:
            try:
                self._tokens[key] = self._local.add(binding.pattern, binding.group)
            except OverloadedError:  # `clean` tries again
                self._state.exceeded("SUBSCRIPTIONS_MAX")
        self._propagation.on_local(binding.pattern, binding.group)

    def clean(self) -> None:
        since_ns = self._state.now_ns - UNBOUND_KEPT_NS
        self._unbound_ns = {group: at_ns for group, at_ns in self._unbound_ns.items() if at_ns > since_ns}
        self._errors = {group: why for group, why in self._errors.items() if group not in self._unbound_ns}
        for key, binding in self.by_key.items():
            if binding.pool in self._pools and key not in self._tokens:
                self._update_interest(binding)

    # messages

    def enqueue(self, record: MessageRecord, group: str, on_stored: Callable[[], None]) -> bool:
        """Try to make a job of a message, and call `on_stored` once it is committed. False if this node cannot try."""

        def done(outcome: object) -> None:
            if isinstance(outcome, MpregError):
                self._errors[group] = outcome.message
            else:
                self._errors.pop(group, None)
                on_stored()

        binding = self.matching(record.topic).get(group)
        return binding is not None and binding.pool in self._pools and self._pools[binding.pool](binding, record, done)

    def problems(self, spool: Iterable[SpoolEntry]) -> Iterator[Problem]:
        """Yield one problem for all queues whose messages have long waited here."""
        since_ns = self._state.now_ns - STALLED_NS
        counts = Counter(it.kept.group for it in (spool if self.by_key else ()) if it.since_ns <= since_ns)
        bindings = {it.group: it for it in self.by_key.values()} if counts else {}
        stalled = [
            f"{count} for {it.queue!r:.60} of {it.pool} ({self._errors.get(group, 'it is full or unreachable')})"
            for group, count in counts.most_common()
            if (it := bindings.get(group)) is not None
        ]
        if stalled:
            more = f", and for {len(stalled) - NAMED_MAX} more" if len(stalled) > NAMED_MAX else ""
            what = f"messages wait at {self._state.id} for bound queues: {', '.join(stalled[:NAMED_MAX])}{more}"
            yield Problem("binding_stalled", self._state.id, what)
