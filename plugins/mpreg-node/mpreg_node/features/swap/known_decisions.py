"""Verifies each pool's decision about its strategies before this node acts on it.

The value arrives by gossip, so any member could forge it, and a forged one could close the pool's consensus engine for
good. So the node checks with its own engine first. If the engine has a quorum and has not decided the value, the value
is false. If the engine cannot answer, the pool may have moved on without this node, which then trusts the others.
"""

from collections.abc import Callable
from typing import NamedTuple

from mpreg_core import NS_PER_S, PoolId, ReadDone, StateEntry
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.value import encode_value
from mpreg_node.features.spec import FeatureContext
from mpreg_node.features.swap.record import KEY, UNCHANGED, Strategies, read

READ_NS = 2 * NS_PER_S
"""Time-out of the verifying read."""

AGAIN_NS = 5 * NS_PER_S
"""After this time, the engine is asked once more about a value that it does not know: it may have been cut off."""


class PendingVerification(NamedTuple):
    """A value that the engine did not know at `since_ns`. `read` is the id of the open read, or empty."""

    version: str
    since_ns: int
    read: str


class VerifiedStrategies:
    """`known` has the last accepted value of each pool. `on_news` is called when a verification ends."""

    def __init__(self, context: FeatureContext, on_news: Callable[[], object]) -> None:
        self._state = context.state
        self._store = context.replication.store
        self._on_news = on_news
        self._accepted: dict[PoolId, str] = {}  # the version
        self._pending: dict[PoolId, PendingVerification] = {}
        self.known: dict[PoolId, Strategies] = {}

    def strategies(self, pool: PoolId) -> Strategies:
        """Return a pool's decided strategies. An unreadable value changes nothing."""
        entry = self._store.entry(full_key("pool", pool, KEY))
        if entry is not None and self._accepted.get(pool) != entry.version and self._is_verified(pool, entry):
            self._accept(pool, entry)
        return self.known.get(pool, UNCHANGED)

    def _accept(self, pool: PoolId, entry: StateEntry) -> None:
        self._accepted[pool] = entry.version
        self._pending.pop(pool, None)
        found = read(entry.value)
        if found is not None:
            self.known[pool] = found

    def _is_verified(self, pool: PoolId, entry: StateEntry) -> bool:
        """True if the engine has decided this, or if it cannot tell. Otherwise, ask it."""
        stack, pending, now_ns = self._state.stacks.get(pool), self._pending.get(pool), self._state.now_ns
        if stack is None or stack.consensus.stopped or stack.consensus.part.companion is not None:
            return True  # an external engine lists its decisions only when it closes
        if (
            pending is not None
            and pending.version == entry.version
            and (pending.read or now_ns - pending.since_ns < AGAIN_NS)
        ):
            return False
        if self._has_decided(pool, entry):
            return True
        read_id = f"strategies-{self._state.new_id()}"
        self._pending[pool] = PendingVerification(entry.version, now_ns, read_id)
        stack.consensus.read(read_id, READ_NS)
        return False

    def _has_decided(self, pool: PoolId, entry: StateEntry) -> bool:
        machine, path = self._state.stacks[pool].consensus.machine, full_key("pool", pool, KEY).path
        if not hasattr(machine, "decided"):
            return True
        return any(each.key == path and encode_value(entry.value) in each.value for each in machine.decided())

    def on_read(self, event: ReadDone) -> None:
        """Finish a verification: the engine has caught up, or it has no quorum."""
        for pool, pending in list(self._pending.items()):
            if pending.read == event.read:
                self._pending[pool] = pending._replace(read="", since_ns=self._state.now_ns)
                entry = self._store.entry(full_key("pool", pool, KEY))
                is_same = entry is not None and entry.version == pending.version
                if entry is not None and is_same and (not event.ok or self._has_decided(pool, entry)):
                    self._accept(pool, entry)
                self._on_news()

    def forget(self, pool: PoolId) -> None:
        """This node has left the pool."""
        for held in (self.known, self._accepted, self._pending):
            held.pop(pool, None)
