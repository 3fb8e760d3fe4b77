"""Backup and restore of a pool's keys. `restore.py` has the epoch rule that makes a restore safe.

A pool has the keys that name it as their `pool`: those of its own scope, and also those of the federation if it is the
global pool, or those of its region. What the pool decided is among them. The keys `PRESENT` are in no copy: a pool that
goes back to older values is still the same pool, with the strategies that run now.
"""

from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b

from mpreg_core.api.messages import Json
from mpreg_core.api.state import Scope
from mpreg_core.errors import ConflictError, InvalidInputError
from mpreg_node.crdt.clock import Stamp, stamp_ms
from mpreg_node.crdt.history import Change
from mpreg_node.crdt.keys import FullKey, full_key, read_path
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.restore import PRESENT, RESTORED, epoch_above, is_restored_after, mark, moved
from mpreg_node.crdt.store import StateStore
from mpreg_node.crdt.version import decode, version_of

type CopyEntry = tuple[Scope, str, bytes]
"""The scope, the path and the version of a key."""

type EncodedKeys = Iterable[tuple[FullKey, bytes]]
type WrittenKeys = list[tuple[FullKey, Change | None]]
"""Keys that were written, with what watchers see of them."""

PART_KEYS = 500
PART_BYTES = 256 * 1024
"""Size at which a chunk ends, so that no node is busy with one for long."""


class Copies:
    """Reads and restores backups of one store, pool by pool. `wall_ms` is wall-clock milliseconds."""

    def __init__(self, store: StateStore) -> None:
        self._store = store

    def held(self, pool: str) -> EncodedKeys:
        """Return a single-use snapshot of all keys of a pool."""
        everything = self._store.frozen()
        return (each for each in everything if each[0].pool == pool)

    def parts(self, pool: str) -> Iterator[list[CopyEntry]]:
        """Return a backup of the pool's live keys, in chunks."""
        return _parts(self.held(pool))

    def digests(self, pool: str) -> Iterator[int]:
        """Return a hash for each key and value. Their XOR is independent of the order."""
        return (_digest(full, payload) for full, payload in self.held(pool) if full.key not in PRESENT)

    def newest_ms(self, pool: str) -> int:
        """About when the last decision or restore was made that is known, in wall-clock milliseconds; 0 for none.

        A restore counts, because no decision before it does any more.
        """
        newest = 0
        for full, payload in self.held(pool):
            version = decode(payload)
            if isinstance(version.state, Decision):
                newest = max(newest, version.state.newest)
            elif full.key == RESTORED:
                newest = max(newest, stamp_ms(version.epoch))
        return newest

    # a restore

    def begin(self, pool: str, wall_ms: int) -> Stamp:
        """The epoch of a restore that begins now."""
        epoch = epoch_above((payload for _, payload in self.held(pool)), self._store.clock.now(wall_ms))
        self._store.clock.observe(epoch, wall_ms)  # the next restore gets another one
        return epoch

    def put_back(self, pool: str, epoch: Stamp, part: Sequence[CopyEntry], wall_ms: int) -> tuple[WrittenKeys, int]:
        """Restore a part of a backup. Return the written keys, and the number of deferred ones.

        A key that holds a decision, while the copy has none, waits for `end`. Raises `InvalidInputError` if the copy
        is of another pool, `ProtocolError` if it has no versions, and as `StateStore.merge` and `end`.

        An empty part confirms the restore: it raises `ConflictError` if any key is from a later one.
        """
        self._refuse_replaced(pool, epoch)
        if not part and any(is_restored_after(payload, epoch) for _, payload in self.held(pool)):
            message = "a later restore has replaced this one in part: unless that finishes, begin a new restore"
            raise ConflictError(message, where=pool)
        store, written, missed = self._store, list[tuple[FullKey, Change | None]](), 0
        for scope, path, payload in part:
            full = _read(scope, path)
            if full.pool != pool:
                message = f"the backup has keys of pool {full.pool}, expected keys of {pool}"
                raise InvalidInputError(message, where=full.key)
            if full.key in PRESENT:  # some backups of format 1 have them
                continue
            change = store.merge(full, moved(payload, epoch), wall_ms=wall_ms)
            if decode(store.payload(full)).epoch >= epoch:
                written.append((full, change))
            else:
                missed += 1
        return written, missed

    def end(self, pool: str, epoch: Stamp, source: Json, wall_ms: int, node: str = "") -> WrittenKeys:
        """Finish a restore: versions of earlier epochs no longer count in the pool. `source` describes the backup.

        Raises `ConflictError` if a later restore has finished.
        """
        self._refuse_replaced(pool, epoch)
        marks = [mark(scope, domain, epoch, source, node) for scope, domain in _domains(pool)]
        return [(full, self._store.merge(full, payload, wall_ms=wall_ms)) for full, payload in marks]

    def _refuse_replaced(self, pool: str, epoch: Stamp) -> None:
        for scope, domain in _domains(pool):
            payload = self._store.payload(full_key(scope, domain, RESTORED))
            if payload and decode(payload).epoch > epoch:
                message = f"a later restore has replaced this one: the key {RESTORED} names the backup that counts"
                raise ConflictError(message, where=pool)


def _parts(found: EncodedKeys) -> Iterator[list[CopyEntry]]:
    part: list[CopyEntry] = []
    size = 0
    for full, payload in found:
        if full.key != RESTORED and full.key not in PRESENT and decode(payload).state.alive():
            part.append((full.scope, full.path, payload))
            size += len(full.path) + len(payload)
        if len(part) >= PART_KEYS or size >= PART_BYTES:
            yield part
            part, size = [], 0
    if part:
        yield part


def _digest(full: FullKey, payload: bytes) -> int:
    text = f"{full.scope}/{full.path}/{version_of(payload)}"
    return int.from_bytes(blake2b(text.encode(), digest_size=8).digest())


def _read(scope: Scope, path: str) -> FullKey:
    try:
        return read_path(scope, path)
    except ValueError as error:
        raise InvalidInputError(str(error), where="keys") from None


def _domains(pool: str) -> Sequence[tuple[Scope, str]]:
    """The domains whose keys a pool has."""
    tier, _, place = pool.partition(":")
    more: dict[str, tuple[Scope, str]] = {"global": ("federation", ""), "regional": ("region", place)}
    return [("pool", pool), more[tier]] if tier in more else [("pool", pool)]
