"""The age of each lease: the time that has certainly passed since the key's last decision.

A node measures it on its monotonic clock, and keeps it across restarts by checkpoints, as etcd does for its leases. The
time since the last checkpoint is lost, so an age is never too high. A voter that learned of a decision late asks other
voters for their ages: so the time counts in which it was down, or did not exist yet.
"""

from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

import msgspec
from msgspec import Struct

from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_client.wire.services import LEASE_AGES
from mpreg_core import NS_PER_MS, NS_PER_S, MpregError, NotFoundError, PoolId, ProtocolError, Scope
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.frames.numbers import Natural
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.features.shared.journaled_store import JournaledStore
from mpreg_node.features.spec import FeatureContext
from mpreg_node.features.state.decisions import ReadReady

JOURNAL = "leases"
CHECKPOINT_NS = 5 * NS_PER_S

LATE_MS = 2_000
"""Age of a decision, by its index (nearly its wall time), from which other voters may know a higher age."""

ASKED_KEYS_MAX, ASKED_VOTERS_MAX = 500, 3
ASK_NS = 3 * NS_PER_S

type Ages = list[tuple[Scope, str, Natural, Natural]]
"""The scope and path of keys, each with the index and the age in milliseconds of its last decision."""


class Checkpoint(Struct, array_like=True):
    """A journal record: the time of all process runs together, and the leases that are new since the last record."""

    run_ms: Natural
    ages: Ages


class Begun(NamedTuple):
    """The index of a key's last decision, and a time on this node's monotonic clock that is not before it."""

    newest: int
    at_ns: int


_checkpoints = msgspec.msgpack.Decoder(Checkpoint)
_ages = msgspec.msgpack.Decoder(Ages)


class LeaseAges:
    """The ages of the leases that this node's pools decide. It is the store of its journal."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._store = context.replication.store
        self._decisions = context.decisions
        self._requests = context.requests
        self.begun: dict[FullKey, Begun] = {}
        self._restored: dict[FullKey, Begun] = {}  # from the journal; the engine has not reported them yet
        self._late: dict[PoolId, dict[FullKey, None]] = {}  # other voters are to be asked about these
        self._asking = 0
        self._run_ns = 0  # the time of all process runs together, minus `now_ns`
        self._checkpoint_ns = 0
        self.unsaved: dict[FullKey | None, None] = {}  # None stands for the time alone
        self._journal = context.state.journal(JOURNAL)
        self._journaled = JournaledStore(context.state, self, JOURNAL, "the TTLs of linearizable keys then begin again")

    @property
    def is_busy(self) -> bool:
        """True while `tick` has work."""
        return bool(self.begun or self._restored or self._journal.wants_all)

    def start(self) -> None:
        """Continue from the last checkpoint. Raises `StorageError`."""
        found: dict[FullKey, tuple[int, int]] = {}
        run_ms = 0

        def take(record: bytes) -> None:
            nonlocal run_ms
            try:
                checkpoint = _checkpoints.decode(record)
            except DECODE_ERRORS as error:
                raise ProtocolError(f"expected a checkpoint of leases: {error}") from None
            run_ms = checkpoint.run_ms
            found.update({FullKey(scope, path): (at, run_ms - age_ms) for scope, path, at, age_ms in checkpoint.ages})

        self._journaled.restore(take)
        self._run_ns = run_ms * NS_PER_MS - self._state.now_ns
        self._restored = {full: Begun(at, ms * NS_PER_MS - self._run_ns) for full, (at, ms) in found.items()}

    def since_ns(self, full: FullKey, newest: int) -> int:
        """Return the time from which the lease of decision `newest` counts. If it is new here, that is now."""
        begun = self.begun.get(full)
        if begun is None or begun.newest != newest:
            begun = Begun(newest, self._state.now_ns)
            if full in self._restored and self._restored[full].newest <= newest:  # else the engine replays its log
                restored = self._restored.pop(full)
                begun = restored if restored.newest == newest else begun
            self.begun[full] = begun
            self.unsaved[full] = None
            if newest < self._state.wall_ms - LATE_MS:
                self._late.setdefault(full.pool, {})[full] = None
        return begun.at_ns

    def forget(self, full: FullKey) -> None:
        """A key has no lease any more."""
        self.begun.pop(full, None)
        self.unsaved.pop(full, None)
        self._late.get(full.pool, {}).pop(full, None)

    def tick(self) -> None:
        """Ask other voters, and write a checkpoint if one is due."""
        for pool in list(self._late) if not self._asking else ():
            self._ask(pool)
        if self._state.now_ns >= self._checkpoint_ns:
            self._checkpoint_ns = self._state.now_ns + CHECKPOINT_NS
            self.unsaved[None] = None
            self._journaled.write()
            for pool in sorted({full.pool for full in self._restored}):
                self._drop_restored(pool)

    # the journal

    def held_keys(self) -> Collection[FullKey | None]:
        return [*(self.begun | self._restored)]

    def excerpt(self, keys: Iterable[FullKey | None], /) -> bytes:
        found = ((full, self._restored.get(full) or self.begun[full]) for full in keys if full is not None)
        run_ms = (self._state.now_ns + self._run_ns) // NS_PER_MS
        return msgspec.msgpack.encode(Checkpoint(run_ms, self._ages_of(found)))

    def _ages_of(self, found: Iterable[tuple[FullKey, Begun]]) -> Ages:
        now_ns = self._state.now_ns
        return [(full.scope, full.path, begun.newest, (now_ns - begun.at_ns) // NS_PER_MS) for full, begun in found]

    def _drop_restored(self, pool: PoolId) -> None:
        """After a read barrier, the engine has reported all leases that still exist."""

        def drop(outcome: object) -> None:
            if isinstance(outcome, ReadReady):
                for full in [full for full in self._restored if full.pool == pool]:
                    if isinstance(held := self._store.leased.get(full), Decision):
                        self.since_ns(full, held.newest)
                    self._restored.pop(full, None)

        if pool in self._state.deciding:
            with suppress(MpregError):
                self._decisions.read(drop, "pool", ASK_NS, pool)
        elif self._state.phase == "ready":
            self._restored = {full: begun for full, begun in self._restored.items() if full.pool != pool}

    # other voters

    def answer(self, payload: bytes) -> bytes:
        """Return this node's ages of the leases that another one names. Raises `MsgspecError`."""
        keys = (FullKey(scope, path) for scope, path, _, _ in _ages.decode(payload))
        return msgspec.msgpack.encode(self._ages_of((full, self.begun[full]) for full in keys if full in self.begun))

    def _ask(self, pool: PoolId) -> None:
        stack, late, me = self._state.deciding.get(pool), self._late[pool], self._state.id
        voters = stack.counted() if stack is not None else ()
        if stack is None or not late or voters == [me]:
            del self._late[pool]
            return
        alive = [member.id for member in stack.table.present() if member.id != me and member.id in voters]
        if me not in voters or not alive:
            return
        keys = list(islice(late, ASKED_KEYS_MAX))
        for full in keys:
            del late[full]
        payload = encode_payload(msgspec.msgpack.encode(self._ages_of((full, self.begun[full]) for full in keys)))
        for voter in alive[:ASKED_VOTERS_MAX]:
            self._asking += 1
            done = partial(self._on_answer, pool, keys)
            try:
                self._requests.ask(done, LEASE_AGES, payload, ASK_NS, idempotent=True, node=voter)
            except MpregError:
                done(None)

    def _on_answer(self, pool: PoolId, keys: Sequence[FullKey], outcome: Outcome | None) -> None:
        self._asking -= 1
        if outcome is None or outcome.reply.code not in ("", NotFoundError.code):  # a hub may block this plugin
            self._late.setdefault(pool, {}).update((full, None) for full in keys if full in self.begun)
            return
        with suppress(MpregError, TypeError, *DECODE_ERRORS):
            payload: Any = decode_payload(outcome.reply.payload)
            for scope, path, newest, age_ms in _ages.decode(payload):
                full, at_ns = FullKey(scope, path), self._state.now_ns - age_ms * NS_PER_MS
                begun = self.begun.get(full)
                if begun is not None and begun.newest == newest and at_ns < begun.at_ns:
                    self.begun[full] = Begun(newest, at_ns)
                    self.unsaved[full] = None
