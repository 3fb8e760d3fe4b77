"""Detects that etcd has lost writes, as after a restore from a snapshot.

A falling revision is not the only sign: other clients may raise it again first, and so does `--bump-revision`. The
cluster id may stay the same. So each transaction writes a random value to the pool's key `last`, and a member remembers
the newest one that it has seen. If etcd's history no longer has that write, the history was replaced.

A restore ends all connections, so the check runs only after a new connection.
"""

import anyio

from mpreg_consensus_etcd.gateway import EtcdError, Gateway, KeyValue, RangeResponse, RevisionError


class HistoryLostError(EtcdError):
    """etcd's history does not continue the one seen before. If not `is_certain`, it is compacted, so nobody knows."""

    def __init__(self, *, is_certain: bool) -> None:
        super().__init__("it was restored from a snapshot, or replaced" if is_certain else "it has compacted changes")
        self.is_certain = is_certain


class History:
    """The newest known state of the key `last`: it was `_last` at the store's revision `_revision`."""

    def __init__(self, etcd: Gateway, key: bytes) -> None:
        self._etcd = etcd
        self._key = key
        self._revision = 0
        self._last = KeyValue(key)
        self._verified_connects = 0
        self._lock = anyio.Lock()

    def record(self, revision: int, last: KeyValue) -> None:
        """Remember the key as of a revision of the store. The response must be verified."""
        if revision > self._revision:
            self._revision, self._last = revision, last

    async def read(self) -> tuple[int, int]:
        """Return the revision of the pool's last write, and that of the store. Raises `EtcdError`."""
        revision, last = await self._get(0)
        await self.verify()
        self.record(revision, last)
        return last.mod_revision, revision

    async def verify(self) -> None:
        """Call this before a response is used. Raises `HistoryLostError` once for each loss, or `EtcdError`."""
        if self._verified_connects == self._etcd.connects:
            return
        async with self._lock:
            if self._verified_connects == (connects := self._etcd.connects):
                return
            try:
                await self._compare()
            except HistoryLostError:
                self._revision, self._verified_connects = 0, connects
                raise
            self._verified_connects = connects

    async def _compare(self) -> None:
        revision, expected = self._revision, self._last
        if not revision:
            return
        try:
            _, found = await self._get(revision)
        except RevisionError as error:
            if not error.is_compacted:
                raise HistoryLostError(is_certain=True) from error
            _, found = await self._get(0)
            if found.mod_revision > revision:
                raise HistoryLostError(is_certain=False) from error
        if found != expected:
            raise HistoryLostError(is_certain=True)

    async def _get(self, revision: int) -> tuple[int, KeyValue]:
        """Return the store's revision, and the key as of `revision`; 0 means now."""
        found = await self._etcd.call("/v3/kv/range", {"key": self._key, "revision": revision}, RangeResponse)
        return found.header.revision, found.kvs[0] if found.kvs else KeyValue(self._key)
