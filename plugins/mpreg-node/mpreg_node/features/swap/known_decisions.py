"""What each pool has decided about its strategies, as far as this node believes it.

The value comes by gossip, so any member may invent one. It could end the pool's consensus engine for good. So this node
asks its own engine first. If the engine has not decided the value, and can decide, the value is false. If the engine
cannot answer, the pool may have gone on without this node, which then believes the others.
"""

from collections.abc import Callable
from typing import NamedTuple

from mpreg_core import NS_PER_S, PoolId, ReadDone, StateEntry
from mpreg_node import FeatureContext
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.value import encode_value
from mpreg_node.features.swap.record import KEY, UNCHANGED, Strategies, read

READ_NS = 2 * NS_PER_S
"""How long the engine may take to answer."""

AGAIN_NS = 5 * NS_PER_S
"""After this time, the engine is asked once more about a value that it does not know: it may have been cut off."""


class Doubt(NamedTuple):
    """A value that the engine did not know at `since_ns`. `read` is the question to the engine; empty: it answered."""

    version: str
    since_ns: int
    read: str


class Belief:
    """`known` is the last value of each pool that was believed. `on_news` is called when a doubt has ended."""

    def __init__(self, context: FeatureContext, on_news: Callable[[], object]) -> None:
        self._state = context.state
        self._store = context.replication.store
        self._on_news = on_news
        self._believed: dict[PoolId, str] = {}  # the version
        self._doubts: dict[PoolId, Doubt] = {}
        self.known: dict[PoolId, Strategies] = {}

    def strategies(self, pool: PoolId) -> Strategies:
        """What a pool has decided. A value that cannot be read changes nothing."""
        entry = self._store.entry(full_key("pool", pool, KEY))
        if entry is not None and self._believed.get(pool) != entry.version and self._may_believe(pool, entry):
            self._believe(pool, entry)
        return self.known.get(pool, UNCHANGED)

    def _believe(self, pool: PoolId, entry: StateEntry) -> None:
        self._believed[pool] = entry.version
        self._doubts.pop(pool, None)
        found = read(entry.value)
        if found is not None:
            self.known[pool] = found

    def _may_believe(self, pool: PoolId, entry: StateEntry) -> bool:
        """True if the engine has decided this, or if it cannot tell. Otherwise, ask it."""
        stack, doubt, now_ns = self._state.stacks.get(pool), self._doubts.get(pool), self._state.now_ns
        if stack is None or stack.consensus.stopped or stack.consensus.part.companion is not None:
            return True  # what decides outside of the pool tells its decisions only at its end
        if doubt is not None and doubt.version == entry.version and (doubt.read or now_ns - doubt.since_ns < AGAIN_NS):
            return False
        if self._has_decided(pool, entry):
            return True
        question = f"strategies-{self._state.new_id()}"
        self._doubts[pool] = Doubt(entry.version, now_ns, question)
        stack.consensus.call("on_read", question, READ_NS)
        return False

    def _has_decided(self, pool: PoolId, entry: StateEntry) -> bool:
        machine, path = self._state.stacks[pool].consensus.machine, full_key("pool", pool, KEY).path
        if not hasattr(machine, "decided"):
            return True
        return any(each.key == path and encode_value(entry.value) in each.value for each in machine.decided())

    def on_read(self, event: ReadDone) -> None:
        """The engine has answered: now it knows all that was decided before. Or it cannot decide."""
        for pool, doubt in list(self._doubts.items()):
            if doubt.read == event.read:
                self._doubts[pool] = doubt._replace(read="", since_ns=self._state.now_ns)
                entry = self._store.entry(full_key("pool", pool, KEY))
                is_same = entry is not None and entry.version == doubt.version
                if entry is not None and is_same and (not event.ok or self._has_decided(pool, entry)):
                    self._believe(pool, entry)
                self._on_news()

    def forget(self, pool: PoolId) -> None:
        """This node has left the pool."""
        for held in (self.known, self._believed, self._doubts):
            held.pop(pool, None)
