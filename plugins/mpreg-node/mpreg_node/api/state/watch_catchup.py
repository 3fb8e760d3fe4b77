"""Catch-up for watches: a node resumes a watch from another node only once it is not behind that watch.

The node reads the watched keys at some other members, removed keys included, and merges them (read repair). It sends
them the live keys that they lack, because their tombstones may no longer be listed. It is then up to date if one of
these holds:

- The process that served the watch before was among those members.
- The watch saw only eventual keys, and the node has the newest version that it saw.
- Those members are a majority of the voters. If linearizable keys are concerned, a linearizable read must succeed, too.
  A node below the pool that decides has its hub prove this, and reads the keys there.

Otherwise it refuses, and the watch retries.

A large difference is read from one member at a time, without the versions that the node has. If it is most of what
gossip is fetching anyway, or a restore is sending it, the node waits for that.
"""

from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import accumulate, count, islice, takewhile
from typing import NamedTuple

import anyio
from msgspec import Struct, structs

from mpreg_client.wire.services import DECIDED, STAMPED, UNORDERED, Rank, Seen
from mpreg_core.api.state import Scope
from mpreg_core.errors import MpregError, ProtocolError, UnavailableError
from mpreg_core.ids import NodeId
from mpreg_core.toolbox import BYTES_PER_S_MIN, OFFERED_MAX
from mpreg_core.units import ns
from mpreg_node.api.commands import Commands
from mpreg_node.api.rpc import fitting
from mpreg_node.crdt.clock import COUNTER_BITS, Stamp
from mpreg_node.crdt.counter import PNCounter
from mpreg_node.crdt.keys import FullKey, full_key, read_path
from mpreg_node.crdt.registers import Decision, FWWRegister, LWWRegister
from mpreg_node.crdt.version import decode
from mpreg_node.kernel.item_store import make_stamp
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.runtime.driver import Driver

VERSIONS_SERVICE = "mpreg.versions"
"""The service of every node that gives other nodes its versions of some keys."""

PEERS_MAX = 4
"""Maximum number of members that a node reads from. In a large pool, they stand in for a majority."""

COMPARED_MAX = 1_000
"""Maximum number of keys that one call compares."""

PEER_S, CONFIRM_S = 1.0, 2.0
HUB_S = 2 * (PEER_S + CONFIRM_S) + 1
"""Total time for a member, the engine and the hub to respond."""

PAGE_S = 5.0
"""Time for each further call to a member that has responded. A failure wastes all calls before it."""

BRIEF_BYTES = int(BYTES_PER_S_MIN * PEER_S) // PEERS_MAX
"""So much of a first response crosses a thin, busy link within `PEER_S`, from each of the members."""

GOSSIP_S = 0.1
"""Interval of the looks at gossip's progress."""


class Span(Struct, frozen=True):
    """The keys of a watch: one key of a domain, or all that begin with it."""

    scope: Scope
    domain: str
    key: str
    is_prefix: bool

    @property
    def full(self) -> FullKey:
        return full_key(self.scope, self.domain, self.key)


class VersionsCall(Struct, omit_defaults=True):
    """The keys of a span from the one `after` up to `last`, or to the end. `digest` is of the caller's versions.

    With `catches_up`, the asked node first catches up itself. With `offered`, it merges those versions instead, and
    answers with the tombstones of the stale ones.

    The response `is_deferred` if the rest of the span has more than `bytes_max`, unless that is 0. The versions whose
    stamps are `held` come as empty texts.
    """

    span: Span
    after: str
    last: str
    digest: int
    catches_up: bool = False
    offered: list[tuple[str, str]] = []
    bytes_max: int = 0
    held: list[int] = []


class VersionsAnswer(Struct, omit_defaults=True):
    """The first of those versions by key, in Base64; none unless the digest `differs`. See `Proof` for the rest.

    `restored` is the epoch of the last restore if the sender has all its keys, or else 0.
    """

    life: str
    versions: list[tuple[str, str]] = []
    has_majority: bool = False
    has_decisions: bool = False
    differs: bool = False
    is_deferred: bool = False
    restored: Stamp | None = None


class Proof(NamedTuple):
    """The result of a round of reads.

    `runs` are the process runs that responded. `has_majority`: the node now has all that a majority has.
    `has_decisions`: it has all committed decisions. `has_all`: every member that it asked has responded.
    `has_restored`: it has all that the last restore wrote, or all of it that any member has.
    """

    runs: frozenset[str]
    has_majority: bool
    has_decisions: bool
    has_all: bool = False
    has_restored: bool = False


def rank_of(payload: bytes) -> Rank:
    """Return the sort key of a version among those of its key."""
    version = decode(payload) if payload else None
    if version is None or isinstance(version.state, PNCounter | FWWRegister):  # a later state has no higher stamp
        return UNORDERED, 0, ""
    if isinstance(version.state, Decision):
        return DECIDED, max(version.epoch, version.state.index << COUNTER_BITS), ""
    return STAMPED, version.stamp(), version.state.register.node if isinstance(version.state, LWWRegister) else ""


class CatchUp:
    """Client and server of the catch-up reads. Concurrent watches of the same keys share a round."""

    def __init__(self, driver: Driver, commands: Commands) -> None:
        self._driver = driver
        self._commands = commands
        self._core = driver.core.itself
        self.life = f"{self._core.state.id}/{self._core.state.settings.started_ms:x}"
        self._numbers = count()
        self._locks: dict[Span, anyio.Lock] = {}
        self._users: Counter[Span] = Counter()
        self._proofs: dict[Span, tuple[int, Proof]] = {}

    def versions(self, span: Span, after: str = "") -> Iterator[tuple[FullKey, bytes]]:
        """Yield this node's versions of a span, by key, including tombstones."""
        store = self._core.replication.store
        if not span.is_prefix:
            found = [span.full] if not after and store.payload(span.full) else []
            return ((full, store.payload(full)) for full in found)
        keys = store.keys_since(span.key, (after, span.scope))
        return ((it, store.payload(it)) for it in keys if (it.scope, it.domain) == (span.scope, span.domain))

    def is_unrelated(self, span: Span, life: str, seen: Seen | None) -> bool:
        """True if a watch began on an unrelated store: that of another pool, or of an unknown node."""
        state = self._core.state
        is_foreign = state.is_standalone() and life.rpartition("/")[0] != state.id
        return is_foreign or (seen is not None and seen.pool != span.full.pool)

    async def reach(self, span: Span, life: str = "", seen: Seen | None = None) -> None:
        """Catch up with a watch that has `seen` so much at the process run `life`. Raises `UnavailableError`."""
        if seen is not None and (not seen.key or (not span.is_prefix and self._holds(span, seen))):
            return
        proof = await self.shared_round(span, life.rpartition("/")[0])
        if life in proof.runs or (seen is not None and seen.kinds == 1 << STAMPED and self._holds(span, seen)):
            return
        if proof.has_majority and (proof.has_decisions or not self._concerns_decisions(span, seen)):
            return
        message = (
            f"this node may be behind what the watch has seen, and reaches too few voters of {span.full.pool} to "
            "catch up; retry, or resume at another node"
        )
        raise UnavailableError(message, where=self._core.state.id)

    async def gather(self, span: Span) -> bool:
        """Merge a span from other members. True if all responded: a majority may lack an eventual key."""
        return (await self.shared_round(span)).has_all

    def _holds(self, span: Span, seen: Seen) -> bool:
        rank = rank_of(self._core.replication.store.payload(full_key(span.scope, span.domain, seen.key)))
        return rank[0] == seen.rank[0] != UNORDERED and rank >= seen.rank

    def _concerns_decisions(self, span: Span, seen: Seen | None) -> bool:
        if seen is not None:
            return bool(seen.kinds & 1 << DECIDED)
        return any(rank_of(payload)[0] == DECIDED for _, payload in self.versions(span))

    async def shared_round(self, span: Span, previous: NodeId = "") -> Proof:
        """The proof of a round that began after this call."""
        came = next(self._numbers)
        self._users[span] += 1
        try:
            async with self._locks.setdefault(span, anyio.Lock()):
                if span not in self._proofs or self._proofs[span][0] < came:
                    self._proofs[span] = next(self._numbers), await self._round(span, previous)
                return self._proofs[span][1]
        finally:
            self._users[span] -= 1
            if not self._users[span]:
                del self._users[span], self._locks[span]
                self._proofs.pop(span, None)

    async def _round(self, span: Span, previous: NodeId) -> Proof:
        state, scopes = self._core.state, self._core.replication.scopes
        stacks = [stack for stack in state.lowest_first() if scopes.belongs(stack, span.full)]
        if not stacks:
            return Proof(frozenset(), has_majority=False, has_decisions=False)
        stack = state.stacks.get(span.full.pool, stacks[-1])
        is_top = stack.pool == span.full.pool or (state.home_address is None and not state.settings.seeds)
        hub = "" if is_top else state.parent or ""
        voters = stack.counted() or stack.voters.ids or ((state.id,) if state.is_standalone() else ())
        alive = [it.id for it in stack.table.present() if it.id != state.id]
        peers = sorted(alive, key=lambda node: (node not in voters, node < state.id))[:PEERS_MAX]
        is_hub_away = stack.roster.is_any_away(stack.table.present())  # one that returns meanwhile is not asked
        restores = self._core.replication.restores
        epoch, restorer = restores.epoch(span.full), restores.restorer(span.full)
        if restorer in alive and restores.is_incomplete(span.full):
            peers.append(restorer)
        answers: dict[NodeId, VersionsAnswer] = {}
        turn = anyio.Lock()

        async def read(node: NodeId) -> None:
            try:
                answer = await self._read_at(node, span, catches_up=node == hub)
                if answer.is_deferred:
                    async with turn:
                        await self._read_at(node, span, beside=stack)
                answers[node] = answer
            except MpregError:
                pass

        async with anyio.create_task_group() as tasks:
            known = state.member(previous)
            for node in sorted({*peers, hub, previous if known and known.status == "alive" else ""} - {"", state.id}):
                tasks.start_soon(read, node)
        runs = frozenset(answer.life for answer in answers.values() if answer.life)
        if not is_top:
            above = answers.get(hub, VersionsAnswer(""))
            return Proof(runs, above.has_majority, above.has_decisions)
        reached = sum(voter == state.id or voter in answers for voter in voters)
        # One of two is enough for eventual keys, unless this node has been alone since it started.
        is_survivor = 0 < 2 * reached == len(voters) and any(entry.heard_ns > 0 for entry in stack.table)
        has_majority = 2 * reached > len(voters) or reached >= PEERS_MAX or is_survivor
        is_sure = stack.pool != span.full.pool or (has_majority and await self._confirm(span.scope))
        has_all = answers.keys() >= {*peers}
        has_source = any(it.restored is None or it.restored >= epoch for it in answers.values())
        return Proof(runs, has_majority, is_sure, has_all, has_source or (has_majority and has_all and not is_hub_away))

    async def _confirm(self, scope: Scope) -> bool:
        with suppress(MpregError):
            await self._driver.perform(lambda core, answer: core.decisions.read(answer, scope, ns(CONFIRM_S)))
            return True
        return False

    async def _read_at(
        self, node: NodeId, span: Span, *, catches_up: bool = False, beside: PoolStack | None = None
    ) -> VersionsAnswer:
        """Merge another node's versions of a span, and return its first response.

        Without `beside`, a large difference is deferred. With it, that is read beside this pool's gossip.
        """
        first, after = None, ""
        while True:
            while beside is not None and span.is_prefix and self._core.replication.restores.is_being_pushed(span.full):
                await anyio.sleep(GOSSIP_S)
            mine = list(islice(self.versions(span, after), COMPARED_MAX))
            last = mine[-1][0].key if len(mine) == COMPARED_MAX else ""
            call = VersionsCall(span, after, last, _digest(mine), catches_up and first is None)
            call.bytes_max = BRIEF_BYTES if beside is None else _repair_bytes(beside) // 2
            call.held = [] if beside is None else [make_stamp(payload, full.key) for full, payload in mine]
            answer = await self._call(node, call, PEER_S if first is None and beside is None else PAGE_S)
            first = first or answer
            if answer.is_deferred:
                if beside is None:
                    return structs.replace(first, is_deferred=True)
                while 0 < _repair_bytes(beside) // 2 <= call.bytes_max:
                    await anyio.sleep(GOSSIP_S)
                continue
            following = answer.versions[-1][0] if answer.versions else last
            if answer.differs:
                listed = {key for key, _ in answer.versions}
                covered = (it for it in mine if not following or it[0].key <= following or not span.is_prefix)
                await self._offer(node, span, [it for it in covered if it[0].key not in listed])
            if following <= after or not span.is_prefix:
                return first
            after = following

    async def _offer(self, node: NodeId, span: Span, lacking: list[tuple[FullKey, bytes]]) -> None:
        alive = (it for it in lacking if decode(it[1]).state.alive())
        while part := _encoded(alive):
            await self._call(node, VersionsCall(span, "", "", 0, offered=part))

    async def _call(self, node: NodeId, call: VersionsCall, timeout_s: float = PAGE_S) -> VersionsAnswer:
        """Make one call, and merge the versions in its response. Raises `UnavailableError` if the store refuses one."""
        timeout_s = HUB_S if call.catches_up else timeout_s
        answer = await self._commands.ask(node, VERSIONS_SERVICE, call, VersionsAnswer, timeout_s=timeout_s)
        refusals = self._core.replication.refusals
        self._merge(node, call.span, [it for it in answer.versions if it[1]])
        if self._core.replication.refusals > refusals:
            raise UnavailableError(f"the store is full, or its time is wrong: it refuses versions of {node}")
        return answer

    def _merge(self, node: NodeId, span: Span, encoded: list[tuple[str, str]]) -> Sequence[tuple[FullKey, bytes]]:
        if not encoded:
            return ()
        try:
            versions = [(read_path(span.scope, f"{span.domain}/{key}"), b64decode(text)) for key, text in encoded]
        except ValueError as error:
            raise ProtocolError(f"expected versions of keys, got something else: {error}", where=node) from None
        with self._driver.step() as core:
            return core.replication.merge(node, versions)

    async def answer(self, call: VersionsCall) -> VersionsAnswer:
        """Serve `VERSIONS_SERVICE`."""
        restores, full = self._core.replication.restores, call.span.full
        answer = VersionsAnswer(self.life, restored=0 if restores.is_incomplete(full) else restores.epoch(full))
        if call.offered:
            answer.versions = _encoded(self._merge(self._core.state.id, call.span, call.offered))
            return answer
        if call.catches_up:
            proof = await self.shared_round(call.span)
            answer.has_majority, answer.has_decisions = proof.has_majority, proof.has_decisions
        asked = takewhile(lambda it: not call.last or it[0].key <= call.last, self.versions(call.span, call.after))
        held = list(islice(asked, COMPARED_MAX + 1))
        if _digest(held) != call.digest:
            rest = islice(self.versions(call.span, call.after), OFFERED_MAX if call.bytes_max else 0)
            answer.differs, theirs = True, set(call.held)
            answer.is_deferred = any(size > call.bytes_max for size in accumulate(len(it[1]) for it in rest))
            if not answer.is_deferred:
                answer.versions = _encoded(
                    (full, b"" if make_stamp(it, full.key) in theirs else it) for full, it in held
                )
        return answer


def _repair_bytes(stack: PoolStack) -> int:
    """Return the size of what a pool's gossip is fetching, or 0 if that is too little to wait for."""
    size = stack.repair_bytes()
    return size if size > BRIEF_BYTES else 0


def _encoded(versions: Iterable[tuple[FullKey, bytes]]) -> list[tuple[str, str]]:
    """The first versions that fit into a call. Base64 makes the largest one a third larger, so fewer come before it."""
    part = fitting(versions, lambda it: 2 * (len(it[0].path) + len(it[1])))
    return [(full.key, b64encode(payload).decode()) for full, payload in part]


def _digest(versions: Iterable[tuple[FullKey, bytes]]) -> int:
    digest = 0
    for full, payload in versions:
        digest ^= make_stamp(payload, full.key)
    return digest
