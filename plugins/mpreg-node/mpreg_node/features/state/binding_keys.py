"""Reads the bindings of queues from the replicated keys.

A binding is a linearizable key of its queue's pool, so that pool decides it, and its backup has it. Unless the pool is
`global`, an eventual copy in the scope `federation` takes it to all other nodes. It is in force while either exists.
"""

from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from msgspec import ValidationError, convert, to_builtins

from mpreg_core.api.state import Scope
from mpreg_core.contracts.events import StateChanged
from mpreg_core.errors import MpregError
from mpreg_core.ids import PoolId
from mpreg_core.names import is_pattern
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.crdt.keys import full_key
from mpreg_node.features.messages.bound_queues import BINDINGS, Binding, BoundQueues
from mpreg_node.features.state.decisions import Decisions
from mpreg_node.features.state.replication import Replication
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

REPAIR_NS = 5 * NS_PER_S
"""Time after which a hub writes a copy that is missing, as after a restore."""

_SCOPES: Mapping[str, Scope] = {"global": "federation", "regional": "region", "local": "pool"}


def scope_of(pool: PoolId) -> Scope:
    """Return the scope of the keys of a pool's bindings."""
    return _SCOPES[pool.partition(":")[0]]


class BindingKeys(Feature, Timer):
    """Keeps `BoundQueues` equal to the keys, and repairs their copies."""

    def __init__(self, state: NodeState, replication: Replication, decisions: Decisions, bound: BoundQueues) -> None:
        self._state = state
        self._replication = replication
        self._decisions = decisions
        self._bound = bound
        self.events = {StateChanged: self._on_key}
        self.timed = (self,)

    def start(self) -> None:
        self._read_all()

    def on_pool(self, stack: PoolStack) -> None:
        self._read_all()

    def clean(self) -> None:
        self._read_all()
        self._bound.clean()

    def _on_key(self, _: object, event: StateChanged) -> None:
        if event.key.startswith(BINDINGS):
            self._read(event.key)
            self._save(event.key)

    def _save(self, key: str) -> None:
        """Put a binding into the store's journal too. A restarted engine may need a quorum to repeat its decisions."""
        store = self._replication.store
        store.unsaved.update((full, None) for full in self._replication.scopes.everywhere(key) if full in store.decided)

    def _read_all(self) -> None:
        for key in sorted({*self._bound.by_key, *(it.key for it in self._replication.entries(BINDINGS, None))}):
            self._read(key)

    def _read(self, key: str) -> None:
        binding = self._stored(key)
        if binding is None:
            if key in self._bound.by_key:
                self._bound.remove(key)
            return
        if key not in self._bound.by_key:
            self._bound.add(binding)
        if self._lacks_copy(binding):
            self.due_ns = min(self.due_ns, self._state.now_ns + REPAIR_NS)

    def _stored(self, key: str) -> Binding | None:
        """Return the binding in a key. An operator can write any value there."""
        for full in self._replication.scopes.everywhere(key):
            if (entry := self._replication.store.entry(full)) is not None:
                with suppress(ValidationError):
                    binding = convert(entry.value, Binding)
                    if binding.key == key and is_pattern(binding.pattern):
                        return binding
        return None

    def _lacks_copy(self, binding: Binding) -> bool:
        is_responsible = self._state.settings.tier != "cluster" and binding.pool in self._state.deciding
        return is_responsible and self._replication.store.entry(full_key("federation", "", binding.key)) is None

    def on_deadline(self) -> None:
        """Begin a repair with a read barrier: a copy is also missing if this hub has yet to learn of an `unbind`."""
        lacking = list(filter(self._lacks_copy, self._bound.by_key.values()))
        self.due_ns = self._state.now_ns + REPAIR_NS if lacking else NEVER_NS
        for pool in sorted({it.pool for it in lacking}):
            with suppress(MpregError):
                repair = partial(self._repair, [it for it in lacking if it.pool == pool])
                self._decisions.read(repair, "pool", REPAIR_NS, pool)

    def _repair(self, bindings: list[Binding], outcome: object) -> None:
        for binding in () if isinstance(outcome, MpregError) else bindings:
            if self._stored(binding.key) and self._lacks_copy(binding):
                with suppress(MpregError):  # a full store reports itself
                    self._replication.put(binding.key, to_builtins(binding), "federation", None, None)
