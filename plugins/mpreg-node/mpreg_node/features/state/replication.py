"""Replicated state at a node: the store and its journal, its items in the pools, and the relays between them.

A key lives in a domain: one pool, one region, or the federation. A hub that sits in two pools of a domain relays each
change from one to the other; merging is idempotent, so relays need no memory of their own.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from zlib import crc32

from mpreg_client.wire.services import Window
from mpreg_client.wire.windows import place_in
from mpreg_core import limits
from mpreg_core.api.messages import Json
from mpreg_core.api.state import Consistency, PolicyName, Scope, StateChange, StateEntry
from mpreg_core.contracts.events import StateChanged
from mpreg_core.contracts.gossip import NORMAL, Item
from mpreg_core.contracts.merge import MergeFunction
from mpreg_core.errors import MpregError, NotFoundError, PayloadTooLargeError, UnavailableError
from mpreg_core.ids import NodeId, PoolId
from mpreg_node.access.reserved import POLICY_KEYS
from mpreg_node.crdt.clock import Stamp
from mpreg_node.crdt.history import Change
from mpreg_node.crdt.keys import SCOPES, FullKey, check_key, full_key, read_path
from mpreg_node.crdt.order import FIRST, Cursor
from mpreg_node.crdt.policies import entry_of
from mpreg_node.crdt.registers import Decision, Lease
from mpreg_node.crdt.restore import RESTORED
from mpreg_node.crdt.store import StateStore
from mpreg_node.crdt.version import encode
from mpreg_node.features.registry.policies import CheckBalancer, PolicyKind, check_policy
from mpreg_node.features.shared.journaled_store import STATE_JOURNAL, JournaledStore
from mpreg_node.features.state.engine_progress import EngineProgress
from mpreg_node.features.state.restores import Restores
from mpreg_node.features.state.scopes import Scopes
from mpreg_node.kernel.feature import Feature, Usage
from mpreg_node.kernel.item_store import make_item, topic_of
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.topics import Topic

STATE = "s"
"""The topic of replicated keys. An item's key is `s/<first letter of the scope>/<domain>/<key>`."""

OWN_KEYS = "mpreg."
"""Prefix of the federation's own keys, which may use spare capacity if users have filled the store."""

REVISIONS_APART = 1 << 24
"""Minimum number of revisions that a process skips when it restarts from a journal."""

_SCOPES: dict[str, Scope] = {scope[0]: scope for scope in SCOPES}


def item_key(full: FullKey) -> str:
    """The key of the item that carries a replicated key."""
    return f"{STATE}/{full.scope[0]}/{full.path}"


def state_item(full: FullKey, payload: bytes, origin: NodeId, born_ms: int) -> Item:
    """A version of a replicated key as an item."""
    return make_item(item_key(full), payload, origin, born_ms, NORMAL)


def _read(key: str) -> FullKey:
    """The replicated key that an item's key names. Raises `ValueError` if it names none."""
    _, letter, path = key.split("/", 2)
    if letter not in _SCOPES:
        raise ValueError(f"{key!r:.80} is of no known scope")
    return read_path(_SCOPES[letter], path)


def _is_expected(pool: PoolId, engine: EngineProgress, key: str) -> bool:
    """True for the item of a key that the pool's engine may be about to bring. mpreg's own keys never wait."""
    if topic_of(key) != STATE or not engine.is_catching_up():
        return False
    try:
        full = _read(key)
    except ValueError:
        return False
    return full.pool == pool and not full.key.startswith(OWN_KEYS)


class Replication(Feature):
    """The node's replicated keys. `first_revision` is the store's revision when this process began to serve."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self.scopes = Scopes(state)
        merges = {name: self._counted(name, merge) for name, merge in state.settings.merges.items()}
        self.store = StateStore(state.id, state.settings.started_ms, merges)
        # A revision of another node that started at the same time must not pass for one of this node.
        self.store.history.skip_to(self.store.revision + crc32(state.id.encode()) * 64)
        self.first_revision = self.store.revision
        self.restores = Restores(state, self.store, self._has_changed)
        self.refusals = 0  # of other nodes' versions
        without_it = "this node then gets its keys only from its pools"
        self.journaled = JournaledStore(state, self.store, STATE_JOURNAL, without_it, self.store.known_keys)
        self.on_merged: Callable[[FullKey], None] = lambda full: None  # another replica's version changed a key
        self.check_balancer: CheckBalancer | None = None
        self.at_end = self.journaled.write
        self.items = {STATE: Topic(self.on_remote, self._is_news)}

    def start(self) -> None:
        """Restore the keys of an earlier process run. Raises `StorageError`."""
        self.journaled.restore(partial(self.store.restore, wall_ms=self._state.wall_ms))
        self.store.clock.set_back(self._state.wall_ms)
        if self.store.revision > self.first_revision:  # the disk may be an old copy, and the clock may have gone back
            self.store.history.skip_to(self.store.revision + REVISIONS_APART + self._state.settings.started_ms % 2**24)
            self.first_revision = self.store.revision

    def _has_changed(self, full: FullKey) -> bool:
        return self.store.revision_of(full) > self.first_revision

    def _counted(self, name: str, merge: MergeFunction) -> MergeFunction:
        """Wrap a plugin's merge function to count its errors. A reader only sees conflicting values."""

        def counted(one: Json, other: Json) -> Json:
            try:
                return merge(one, other)
            except Exception:
                self._state.count("mpreg_plugin_errors_total", pool="", plugin=f"custom:{name}")
                raise

        return counted

    # user operations

    def consistency_of(self, key: str, scope: Scope, *, is_ephemeral: bool = False) -> Consistency:
        """Return the consistency of a call that names none: the kind of its key, or else that of a new one.

        Traffic policies are eventual, so that an operator can change them in a region that is cut off.
        """
        if known := self.store.consistency(self.scopes.full(scope, key)):
            return known
        return "eventual" if is_ephemeral or str(key).startswith(POLICY_KEYS) else "linearizable"

    def is_read_here(self, key: str, scope: Scope) -> bool:
        """True if a read that names no consistency needs no pool: the key is eventual, or no pool could have it."""
        return self.consistency_of(key, scope) == "eventual" or not self.scopes.can_commit(scope)

    def put(
        self,
        key: str,
        value: Json,
        scope: Scope,
        policy: PolicyName | None,
        if_version: str | None,
        lease: Lease | None = None,
        window: Window | None = None,
    ) -> StateEntry:
        """Write locally and gossip the change.

        Raises as `StateStore.put`, `InvalidInputError` for a bad policy, and `LateWriteError` outside its window.
        """
        check_key(key)
        check_policy(key, value, scope, self.check_balancer)
        full, wall_ms = self.scopes.full(scope, key), self._state.wall_ms
        after = 0 if window is None else place_in(window, self.store.stamp(full), wall_ms)
        change = self.store.put(full, value, policy, if_version, lease, wall_ms=wall_ms, after=after)
        self.tell(full, change, self._state.own_pool())
        return self.store.get(full)

    def delete(self, key: str, scope: Scope, if_version: str | None, window: Window | None = None) -> int:
        """Remove locally, gossip the tombstone and return the revision. Raises as `StateStore.delete`, `put`."""
        full = self.scopes.full(scope, key)
        after = place_in(window, self.store.stamp(full), self._state.wall_ms)
        self.get(key, scope)  # if there is no such key, its error says more
        change = self.store.delete(full, if_version, wall_ms=self._state.wall_ms, after=after)
        self.tell(full, change, self._state.own_pool())
        return self.store.revision

    def get(self, key: str, scope: Scope) -> StateEntry:
        """The entry as it is here. Raises `NotFoundError`, which says where this node knows a key of that name."""
        try:
            return self.store.get(self.scopes.full(scope, key))
        except NotFoundError as error:
            others = " and ".join(self.places(key))
            error.message += f"; it exists in {others}" if others else "; this node knows it in no other scope"
            raise

    def places(self, key: str) -> Sequence[str]:
        """Describe each domain in which this node has a key of this name, as `scope pool (local:hub-1)`."""
        found = [full for full in self.scopes.everywhere(key) if self.store.entry(full) is not None]
        return [f"scope {full.scope} ({full.pool})" for full in found]

    def policy[PolicyT](self, kind: PolicyKind[PolicyT], service: str) -> PolicyT | None:
        """A policy of a service, if there is one that can be read."""
        entry = self.store.entry(full_key("federation", "", f"{kind.prefix}{service}"))
        try:
            return kind.read(entry.value, service) if entry is not None else None
        except MpregError:
            return None

    def entries(self, prefix: str, scope: Scope | None, after: Cursor = FIRST) -> Iterator[StateEntry]:
        """Yield the entries of this node's domains by key and scope, after the cursor `after`."""
        return self.store.entries(prefix, self._within(prefix, scope), after)

    def scopes_with_decisions(self, prefix: str) -> set[Scope]:
        """Return the scopes in which this node has a live linearizable key with a prefix."""
        beginnings, store = self._within(prefix, None), self.store
        return {full.scope for full in store.keys_since(prefix) if full in store.decided and full.is_within(beginnings)}

    def list(self, prefix: str, scope: Scope | None) -> Sequence[StateEntry]:
        """Return all of `entries`."""
        return [*self.entries(prefix, scope)]

    def changes(
        self, since: int, prefix: str, scope: Scope | None, most: int | None = None
    ) -> tuple[Sequence[StateChange], int]:
        """Return the changes in this node's domains after a revision, oldest first, and the last revision read.

        At most so many changes are looked at. Raises `CompactedError`.
        """
        beginnings, policies = self._within(prefix, scope), self.store.policies
        found, revision = [], since
        for change in islice(self.store.history.since(since), most):
            full, revision = change.full, change.revision
            if full.is_within(beginnings):
                entry = None if change.deleted else entry_of(full, change.payload, revision, policies)
                found.append(StateChange(revision, full.key, full.scope, entry, full.pool))
        return found, revision

    def _within(self, prefix: str, scope: Scope | None) -> dict[Scope, str]:
        """Return the path prefix of one scope, or of each that this node can reach; none before it has joined a pool.

        Raises `InvalidInputError` if the one scope means nothing here.
        """
        found: dict[Scope, str] = {}
        for each in (scope,) if scope else SCOPES:
            try:
                found[each] = self.scopes.full(each, prefix).path
            except MpregError as error:
                if scope and not isinstance(error, UnavailableError):
                    raise
        return found

    # remote changes

    def decide(self, stack: PoolStack, full: FullKey, decision: Decision, epoch: Stamp = 0) -> bool:
        """Apply a decision of the pool's engine, and gossip it to the domain's other pools.

        False if the store has no room for it.
        """
        try:
            change = self.store.decide(full, decision, epoch, wall_ms=self._state.wall_ms)
        except MpregError as error:
            self._state.count("mpreg_state_refused_total", code=error.code)
            self._on_refused(error)
            return False
        if change is not None or not decision.renewed:  # a renewal stays within this pool
            # The engine delivers it to all members. The item is stored for anti-entropy with later ones.
            stack.items.put(item := self._item(full))
            self.tell(full, change, stack, item)
        return True

    def _is_news(self, _: PoolStack, item: Item) -> bool:
        return self.store.is_news(_read(item.key), item.payload, wall_ms=self._state.wall_ms, refused=self._on_refused)

    def _on_refused(self, error: MpregError) -> None:
        """Handle a remote write that the store rejected. If a limit is the reason, the replicas stay different."""
        self.refusals += 1
        if isinstance(error, PayloadTooLargeError):
            self._state.exceeded("ITEM_BYTES_MAX")
        elif isinstance(error, UnavailableError):
            self._state.exceeded(
                "STATE_KEYS_MAX" if self.store.keys_used >= limits.STATE_KEYS_MAX else "STATE_BYTES_MAX"
            )

    def on_remote(self, stack: PoolStack, item: Item) -> None:
        """A version came in by a pool's gossip. One of a domain that this pool is not part of is not taken."""
        full = _read(item.key)
        if not self.scopes.belongs(stack, full):
            raise ValueError(f"{item.key} does not belong to {stack.pool}")
        before = self.store.payload(full)
        try:
            change = self.store.merge(full, item.payload, wall_ms=self._state.wall_ms)
        except MpregError as error:
            self._state.count("mpreg_state_refused_total", code=error.code)
            self._on_refused(error)
            return
        after = self.store.payload(full)
        if after == item.payload:
            stack.items.put(item)
        if after != before:
            self.on_merged(full)
            self.tell(full, change, stack)

    def merge(self, origin: NodeId, versions: Sequence[tuple[FullKey, bytes]]) -> Sequence[tuple[FullKey, bytes]]:
        """Merge another node's versions, as if they had arrived by gossip. Return the tombstones of the stale ones."""
        for full, payload in versions:
            stack = next((each for each in self._state.lowest_first() if self.scopes.belongs(each, full)), None)
            if stack is not None:
                self.on_remote(stack, state_item(full, payload, origin, self._state.wall_ms))
        return [(full, encode(self.store.refuted[full])) for full, _ in versions if full in self.store.refuted]

    def on_pool(self, stack: PoolStack) -> None:
        """Offer the keys that belong in a newly joined pool to its anti-entropy.

        A member must know of a restore before it writes, because all others refuse versions of an earlier epoch.
        """
        stack.welcome_items = tuple(item_key(it) for it in self.scopes.everywhere(RESTORED) if it.pool == stack.pool)
        stack.is_expected = partial(_is_expected, stack.pool, EngineProgress(stack))
        for full in self.store.held_keys():
            if self.scopes.belongs(stack, full):
                stack.items.put(self._item(full))

    def usage(self) -> Sequence[Usage]:
        """Both bounds of the store."""
        name, advice = "the store of replicated keys", "remove keys: a full store refuses new ones"
        return (
            Usage(name, self.store.bytes, limits.STATE_BYTES_MAX, "bytes", advice, limits.ITEM_BYTES_MAX),
            Usage(name, self.store.keys_used, limits.STATE_KEYS_MAX, "keys", advice),
        )

    def clean(self) -> None:
        """Garbage-collect tombstones that are a day old."""
        self.forget(self.store.collect(self._state.wall_ms))

    def forget(self, keys: Iterable[FullKey]) -> None:
        """The store has forgotten these keys: they leave the pools' items."""
        for full in keys:
            for stack in self._state.stacks.values():
                stack.items.remove(item_key(full))

    def tell(self, full: FullKey, change: Change | None, pool: PoolStack | None, item: Item | None = None) -> None:
        """Notify watchers of a changed key, and gossip it to the pools that lack it. `pool` already has `item`."""
        state, store = self._state, self.store
        if store.dropped:
            dropped, store.dropped = store.dropped, []
            for each in dropped:
                state.emit(pool, StateChanged(each.full.key, each.full.scope, each.revision, each.deleted))
            self.forget(each.full for each in dropped)
        if change is not None:
            state.emit(pool, StateChanged(change.full.key, full.scope, change.revision, change.deleted))
        has_it = pool if item is not None else None
        for stack in state.lowest_first():
            if stack is not has_it and self.scopes.belongs(stack, full):
                held = stack.items.get(item_key(full))
                if held is None or held.payload != store.payload(full):
                    stack.publish(item := item or self._item(full))

    def _item(self, full: FullKey) -> Item:
        return make_item(item_key(full), self.store.payload(full), self._state.id, self._state.wall_ms, NORMAL)
