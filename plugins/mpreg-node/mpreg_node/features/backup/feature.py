"""State machine of the feature `backup`: restores keys, and recovers a pool without a quorum."""

from collections.abc import Mapping, Sequence
from functools import partial

from msgspec import Struct

from mpreg_core import (
    NORMAL,
    ConflictError,
    Decided,
    Delivered,
    InvalidInputError,
    Json,
    NodeId,
    NotFoundError,
    PoolId,
    ProtocolError,
    Scope,
    limits,
    ns,
)
from mpreg_core.names import Name
from mpreg_node.crdt.clock import COUNTER_BITS
from mpreg_node.crdt.copies import Copies, CopyEntry
from mpreg_node.crdt.keys import FullKey, read_path
from mpreg_node.crdt.restore import RESTORED, moved
from mpreg_node.crdt.version import arrived
from mpreg_node.features.backup.markers import Markers
from mpreg_node.features.shared.notices import is_present
from mpreg_node.features.spec import Answer, FeatureContext
from mpreg_node.features.state.replication import item_key
from mpreg_node.kernel.feature import CONTROL, Feature
from mpreg_node.kernel.item_store import make_item
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.wire.channels import CONTROL_CHANNEL

READ_S = 3.0
"""Time-out of the linearizable read that tests for a quorum."""

SCOPES: dict[str, Scope] = {"global": "federation", "regional": "region", "local": "pool"}
"""Tier of a pool -> the scope in which its members ask it for decisions."""

NAMED = 3
"""Most nodes that an error names as able to recover a pool."""

type Needs = dict[str, tuple[int, int]]
"""Limited resource -> the amount that a part of a backup needs, and the amount that is free."""


class PutBack(Struct, frozen=True, array_like=True, tag=11):
    """Keys that a restore has written at the sender: the key and payload of each gossip item.

    They go directly to all members, because gossip is made for few keys at a time. Anti-entropy repairs losses.
    """

    pool: Name
    keys: tuple[tuple[str, bytes], ...]


class Backup(Feature):
    """All calls are for one pool of this node, and raise `NotFoundError` if the node is not in it."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._replication = context.replication
        self._decisions = context.decisions
        self._future_writes = context.future_writes
        self._bound = context.messages.fanout.bound
        self._copies = Copies(context.replication.store)
        self._markers = Markers(context.state, context.replication)
        self.events = {Decided: self._markers.on_decided}
        self.timed = (self._markers.overdue,)
        self.frames = {CONTROL: {PutBack: lambda source, _, message: self._on_put_back(source, message)}}

    def stack(self, pool: PoolId) -> PoolStack:
        """Return this node's stack of a pool."""
        stack = self._state.stacks.get(pool)
        if stack is None:
            pools = " and ".join(sorted(self._state.stacks)) or "no pool yet"
            raise NotFoundError(
                f"this node is not in pool {pool}, but in {pools}; use a member of that pool", where="pool"
            )
        return stack

    def copies(self, pool: PoolId) -> Copies:
        """Copies of the keys."""
        self.stack(pool)
        return self._copies

    @property
    def revision(self) -> int:
        """Grows with each change that a watcher sees."""
        return self._replication.store.revision

    def read(self, pool: PoolId, answer: Answer) -> None:
        """Answer after a linearizable read of the pool, or with an error if it has no quorum."""
        self._decisions.read(answer, SCOPES[self.stack(pool).tier], ns(READ_S))

    def begin(self, pool: PoolId) -> int:
        """Begin a restore: gives its epoch."""
        copies = self.copies(pool)
        self._future_writes.on_restore()
        return copies.begin(pool, self._state.wall_ms)

    def needs(self, pool: PoolId, part: Sequence[CopyEntry]) -> Needs:
        """Check a part of a copy, and change nothing. Raises `InvalidInputError` if `put_back` would refuse a key."""
        self.stack(pool)
        store, keys, size = self._replication.store, 0, 0
        epoch = self._state.wall_ms << COUNTER_BITS
        for scope, path, payload in part:
            try:
                full, restored = read_path(scope, path), moved(payload, epoch)
                arrived(restored, self._state.wall_ms)
            except (ValueError, ProtocolError) as error:
                raise InvalidInputError(f"the backup has an invalid key: {error}", where=path[:80]) from None
            if full.pool != pool:
                message = f"the backup has keys of pool {full.pool}, expected keys of {pool}"
                raise InvalidInputError(message, where=full.key)
            held = store.state(full)
            if held is not None and held.alive():
                size += max(0, len(restored) - len(store.payload(full)))
            else:
                keys, size = keys + 1, size + len(path) + len(restored)
        return {  # a restore may use the store's first eighth of headroom, as other replicas' versions do
            "keys": (keys, limits.STATE_KEYS_MAX * 9 // 8 - store.keys_used),
            "bytes of keys": (size, limits.STATE_BYTES_MAX * 9 // 8 - store.bytes),
        }

    def other_bindings(self, pool: PoolId, part: Sequence[CopyEntry]) -> list[tuple[str, str]]:
        """Return the queue and the pattern of each binding of the pool that is not in a checked part of a copy."""
        keys = {read_path(scope, path).key for scope, path, _ in part}
        return sorted((it.queue, it.pattern) for it in self._bound.of_pool(pool) if it.key not in keys)

    def put_back(self, pool: PoolId, epoch: int, part: Sequence[CopyEntry], answer: Answer) -> None:
        """Take a part of a copy. Answers when it is durable: how many keys have to be put back again at the end."""
        written, missed = self.copies(pool).put_back(pool, epoch, part, self._state.wall_ms)
        stack, replication, state = self.stack(pool), self._replication, self._state
        keys = tuple((item_key(full), replication.store.payload(full)) for full, _ in written)
        for (full, change), (key, payload) in zip(written, keys, strict=True):
            stack.items.put(make_item(key, payload, state.id, state.wall_ms, NORMAL))
            replication.tell(full, change, stack)
        others = [member.address for member in stack.table.present() if member.id != state.id]
        state.send(others, CONTROL_CHANNEL, "gossip", PutBack(pool, keys))
        replication.journaled.when_durable(partial(answer, missed))

    def _on_put_back(self, source: NodeId, message: PutBack) -> None:
        """Merge the keys as if they had arrived by gossip."""
        stack = self._state.stacks.get(message.pool)
        if stack is None or not is_present(stack, source):
            return
        self._replication.restores.on_pushed(sum(len(payload) for _, payload in message.keys))
        for key, payload in message.keys:
            item = make_item(key, payload, source, self._state.wall_ms, NORMAL)
            event = Delivered(item.key, item.stamp, item.payload, item.origin, item.born_ms, 1)
            self._state.emit(stack, event)

    def end(self, pool: PoolId, epoch: int, source: Json, answer: Answer) -> None:
        """From now on, nothing older than the restore counts. Answers when this is durable, as `Markers` says."""
        written = self.copies(pool).end(pool, epoch, source, self._state.wall_ms, self._state.id)
        for full, change in written:
            self._replication.restores.note(full, epoch, "complete")
            self._replication.tell(full, change, None)
        stack, marks = self.stack(pool), [full for full, _ in written]
        self._replication.journaled.when_durable(partial(self._markers.commit, stack, epoch, marks, partial(answer, 0)))

    def restores(self, pool: PoolId) -> dict[FullKey, int]:
        """Return the marker keys of a pool's domains, with the epochs of their last restores."""
        marks = (it for it in self._replication.scopes.everywhere(RESTORED) if it.pool == pool)
        return {mark: epoch for mark in marks if (epoch := self._replication.restores.epoch(mark))}

    def lacks_restored_keys(self, pool: PoolId) -> bool:
        """True if a pool was restored, and this node may not have all keys of that."""
        return any(map(self._replication.restores.is_incomplete, self.restores(pool)))

    def complete(self, restores: Mapping[FullKey, int]) -> None:
        """Note that this node will get no more keys of these `restores`."""
        for mark, epoch in restores.items():
            self._replication.restores.note(mark, epoch, "complete")

    def recover(self, pool: PoolId, without_state: Mapping[NodeId, bool] | None = None) -> None:
        """Make this node the only voter of a pool, and give up the restored keys that it lacks. The others rejoin it.

        `without_state` are other members whose engines have no state, with True for those that were receiving it.
        Raises `InvalidInputError`, and `ConflictError` if the engine has lost its memory here.
        """
        stack = self.stack(pool)
        engine = stack.consensus
        if getattr(engine.machine, "on_recover", None) is None:
            raise InvalidInputError(f"the engine {engine.part.strategy} cannot recover without its voters", where=pool)
        me, present = self._state.id, {member.id for member in stack.table.present()}
        lacking = without_state or {}
        others = sorted(present.intersection(stack.counted() or present).difference(stack.forgetful(), {me}, lacking))
        if me not in stack.forgetful() or not others:
            stack.recover()
            if me in stack.counted():
                self.complete(self.restores(pool))
                return
        failed = (it.member.id for it in stack.table if it.member.status == "failed")
        gone = sorted({*(failed if stack.awaited() else stack.voters.ids)} - present)
        if gone and not stack.counted() and not (others and stack.has_majority()):
            where = f"start {', '.join(gone[:NAMED])} again, or first give up their decisions with `mpreg force-leave`"
        elif able := others or sorted(node for node, was_receiving in lacking.items() if was_receiving):
            where = f"run `mpreg recover` at {' or '.join(able[:NAMED])}"
        else:
            where = (
                "restart all its hubs. If no voter has its disk any more, stop them all, start them with an empty "
                "`node.data_dir`, and restore a backup"
            )
        raise ConflictError(f"this node has lost the consensus state of {pool}; {where}", where=me)
