"""Async API of the feature `backup`: `node.feature("backup")`, which the HTTP API uses.

A backup is JSON Lines. The first line is a header, then come chunks of keys, and the last has the SHA-256 of all
lines before. `docs/reference/deployment.md` describes the format.
"""

import json
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256
from itertools import chain
from time import monotonic
from typing import Any, NamedTuple

import anyio
import msgspec
from anyio.lowlevel import checkpoint

from mpreg_core import ConflictError, Json, MpregError, NodeId, NotFoundError, PoolId, Request, UnavailableError
from mpreg_node import FeatureAccess
from mpreg_node.crdt.copies import CopyEntry
from mpreg_node.features.backup.feature import Backup, Needs
from mpreg_node.features.state.origins import horizon_of

FORMAT = 1
"""The version of the format. A reader refuses a higher one."""

CONTENT = "mpreg.backup.content"
"""Internal service that returns the digest of this node's replica of a pool."""

COMPLETE = "mpreg.backup.complete"
"""Internal service that returns the same, or None if this node may lack restored keys."""

DECIDES = "mpreg.backup.decides"
"""Internal service that tells whether a pool decides; None if this node cannot tell, because it catches up."""

STATELESS = "mpreg.backup.stateless"
"""Internal service: None if this node's engine has a pool's state, or else whether it has received a part of that."""

UNABLE = "unable"
"""Instead of a reason, if a member has no part in restores, because it lacks this plugin."""

ASK_S = 5.0
ASKED_MAX = 3
CATCH_UP_TRIES = 3
TURN_KEYS = 500
CONTENT_S = 10.0
"""Lifetime of a cached digest. Tombstones can change without a new revision."""

REST = 12
"""Throttle: a backup sleeps this many times as long as it works."""


class ContentDigest(NamedTuple):
    """Cached digest of a pool's keys at a revision."""

    revision: int
    at_s: float
    content: str


class BackupApi:
    """Backup operations of a running node. All raise `NotFoundError` if the node is not in the pool."""

    def __init__(self, backup: Backup, access: FeatureAccess) -> None:
        self._backup = backup
        self._access = access
        self._digests: dict[PoolId, ContentDigest] = {}
        access.serve(CONTENT, self._on_digest_request)
        access.serve(COMPLETE, self._on_complete_digest_request)
        access.serve(DECIDES, lambda request: self._decides(str(request.payload)))
        access.serve(STATELESS, self._on_stateless_request)

    # backup

    async def copy(self, pool: PoolId, on_begin: Callable[[], Awaitable[None]] = checkpoint) -> AsyncGenerator[bytes]:
        """Yield the lines of a point-in-time backup. The first one may come long after `on_begin`.

        Raises `UnavailableError` if the node has no keys and cannot tell whether the pool has any.
        """
        is_current = await self._can_read(pool)
        if not is_current and self._is_empty(pool):
            with self._access.step():
                is_behind = self._backup.stack(pool).catch_up() is not None
            why = "this node is catching up, and" if is_behind else "the pool has no quorum, and this node"
            do = f"back up at another member, or when {'it has caught up' if is_behind else 'the pool has a quorum'}"
            raise UnavailableError(f"{why} has none of its keys; {do}", where=pool)
        await on_begin()
        is_complete = await self._catch_up(pool) and is_current
        memory, jobs = await self._jobs(pool)
        with self._access.step():
            keys, horizon = self._backup.copies(pool).parts(pool), horizon_of(self._backup.stack(pool))
        me = self._access.node.status().node
        header = {
            "mpreg": "backup",
            "version": FORMAT,
            "pool": pool,
            "node": me.id,
            "federation": me.federation,
            "taken": datetime.now(UTC).isoformat(timespec="milliseconds"),
            "complete": is_complete,
            "origin": horizon.origin if horizon is not None else 0,
        }
        if security := msgspec.to_builtins(self._access.node.feature("security").summary()):
            header["security"] = security
        line, digest, counts = json.dumps(header).encode(), sha256(), Counter(total=0)
        digest.update(line + b"\n")
        yield line
        if rules := msgspec.to_builtins(self._access.node.feature("security").access_rules()):
            line = msgspec.json.encode({"access": [rules]})
            digest.update(line + b"\n")
            yield line
        begun_s = monotonic()
        for name, part, more in chain(
            (("total", part, {"keys": part}) for part in keys),
            (("jobs", part, {"jobs": part, "memory": memory}) for part in jobs),
        ):
            counts[name] += len(part)
            line = msgspec.json.encode(more)
            digest.update(line + b"\n")
            await anyio.sleep(REST * (monotonic() - begun_s))
            yield line
            begun_s = monotonic()
        yield json.dumps({**counts, "sha256": digest.hexdigest()}).encode()

    def _is_empty(self, pool: PoolId) -> bool:
        with self._access.step():
            return not any(self._backup.copies(pool).parts(pool))

    async def _catch_up(self, pool: PoolId) -> bool:
        """Fetch the keys that gossip has not brought yet, as to a new disk. False if a member does not respond."""
        keys: Any = self._access.node.state
        for _ in range(CATCH_UP_TRIES):
            if await keys.catch_up_pool(pool):
                return True
        return False

    async def _jobs(self, pool: PoolId) -> tuple[str, Iterator[Sequence[Any]]]:
        """Return the backup of the feature `queues`, if the node has it."""
        try:
            queues: Any = self._access.node.feature("queues")
        except NotFoundError:
            return "", iter(())
        found: tuple[str, Iterator[Sequence[Any]]] = await queues.copy(pool)
        return found

    async def _has_quorum(self, pool: PoolId) -> bool | None:
        """True if a pool decides. A node that catches up cannot read yet, so it asks some other members.

        None if they cannot tell, most voters are present, no other is known to have lost its disk, and one may have
        the pool's state.
        """
        if (decides := await self._decides(pool)) is not None:
            return decides
        with self._access.step():
            stack, answers = self._backup.stack(pool), []
            voters, others = stack.counted(), {it.id for it in stack.table.present()} - {stack.state.id}

        async def ask(member: NodeId) -> None:
            with suppress(MpregError):
                if (answer := await self._ask(member, DECIDES, pool)) is not None:
                    answers.append(answer)

        async with anyio.create_task_group() as tasks:
            for member in sorted(others, key=lambda it: (it not in voters, it))[:ASKED_MAX]:
                tasks.start_soon(ask, member)
        with self._access.step():
            is_possible = bool(others) and stack.has_majority() and others.isdisjoint(stack.forgetful())
        if answers or not is_possible:
            return any(answers)
        return False if others <= (await self._without_state(pool)).keys() else None

    async def _without_state(self, pool: PoolId) -> dict[NodeId, bool]:
        """If this node's engine has no state, return the other members that say the same. See `STATELESS`."""
        with self._access.step():
            stack, found = self._backup.stack(pool), dict[NodeId, bool]()
            others = [] if stack.counted() else [it.id for it in stack.table.present() if it.id != stack.state.id]

        async def ask(member: NodeId) -> None:
            with suppress(MpregError):
                if (answer := await self._ask(member, STATELESS, pool)) is not None:
                    found[member] = bool(answer)

        async with anyio.create_task_group() as tasks:
            for member in others:
                tasks.start_soon(ask, member)
        return found

    async def _on_stateless_request(self, request: Request) -> Json:
        with self._access.step():
            stack = self._backup.stack(str(request.payload))
            if stack.consensus.stopped or stack.counted():
                return None
            return getattr(stack.consensus.machine, "catch_up", lambda: None)() is not None

    async def _decides(self, pool: PoolId) -> bool | None:
        if await self._can_read(pool):
            return True
        with self._access.step():
            return False if self._backup.stack(pool).catch_up() is None else None

    async def _can_read(self, pool: PoolId) -> bool:
        """Return True if a linearizable read succeeds. All earlier commits are then applied here."""
        self._backup.stack(pool)
        try:
            await self._access.perform(lambda core, answer: self._backup.read(pool, answer))
        except MpregError:
            return False
        return True

    def _refuse_outside(self, pool: PoolId) -> None:
        """Raise `ConflictError` if the pool uses an external consensus service that is failing."""
        if why := self._backup.stack(pool).trouble():
            raise ConflictError(f"{why}. Fix that: `recover` is only for pools whose members vote", where=pool)

    # a restore

    async def check(self, pool: PoolId, keys: Sequence[CopyEntry], memory: str, jobs: Sequence[Any]) -> Needs:
        """Check one chunk, and change nothing. Raises what its restore would, except for a lack of room."""
        with self._access.step():
            needs = self._backup.needs(pool, keys)
        if jobs:
            queues: Any = self._access.node.feature("queues")
            needs |= await queues.needs(pool, memory, jobs)
        return needs

    def other_bindings(self, pool: PoolId, keys: Sequence[CopyEntry]) -> list[tuple[str, str]]:
        """Return the queue and the pattern of each binding of the pool that is not in a checked chunk."""
        with self._access.step():
            return self._backup.other_bindings(pool, keys)

    async def begin(self, pool: PoolId) -> int:
        """The epoch of a restore that begins now."""
        with self._access.step():
            return self._backup.begin(pool)

    async def put_back(self, pool: PoolId, epoch: int, part: Sequence[CopyEntry]) -> int:
        """Restore one chunk. Return how many keys must be restored again after `end`."""
        missed: int = await self._access.perform(lambda core, answer: self._backup.put_back(pool, epoch, part, answer))
        return missed

    async def end(self, pool: PoolId, epoch: int, source: Json) -> None:
        """From now on, nothing older than the restore counts in the pool."""
        await self._access.perform(lambda core, answer: self._backup.end(pool, epoch, source, answer))

    async def others(self, pool: PoolId) -> Mapping[NodeId, str]:
        """The other members that do not hold the same as this node.

        The reason is `differs`, `failed`, `unable` or an error. A voter that is away counts as failed, also if this
        node has not seen it since it started.
        """
        ours, me = await self._digest(pool), self._access.node.status().node.id
        with self._access.step():
            stack = self._backup.stack(pool)
            away = set(stack.counted()) - {member.id for member in stack.table.present()}
        found = dict.fromkeys(away, "failed")

        async def ask(member: NodeId) -> None:
            try:
                if await self._ask(member, CONTENT, pool) != ours:
                    found[member] = "differs"
            except MpregError as error:
                found[member] = UNABLE if isinstance(error, NotFoundError) else error.message

        async with anyio.create_task_group() as tasks:
            for view in self._access.node.members():
                member = view.member
                if view.pool != pool or member.id == me or member.status == "left":
                    continue
                if member.status == "failed":
                    found[member.id] = "failed"
                else:
                    tasks.start_soon(ask, member.id)
        return dict(sorted(found.items()))

    async def _ask(self, member: NodeId, service: str, pool: PoolId) -> Any:
        reply = await self._access.node.request(service, pool, target=member, timeout=ASK_S, idempotent=True)
        return reply.payload

    async def _on_digest_request(self, request: Request) -> Json:
        """The member that asks may stop once all digests match. So a node that may lack keys compares them first."""
        pool = str(request.payload)
        with self._access.step():
            restores = self._backup.restores(pool) if self._backup.lacks_restored_keys(pool) else {}
        ours = await self._digest(pool)
        with suppress(MpregError), anyio.move_on_after(ASK_S / 2):
            if restores and await self._ask(request.caller, COMPLETE, pool) == ours:
                with self._access.step():
                    self._backup.complete(restores)
        return ours

    async def _on_complete_digest_request(self, request: Request) -> Json:
        with self._access.step():
            may_lack = self._backup.lacks_restored_keys(pool := str(request.payload))
        return None if may_lack else await self._digest(pool)

    async def _digest(self, pool: PoolId) -> Json:
        """Return a digest of this node's replica of a pool, cached while the revision is unchanged."""
        with self._access.step():
            copies, revision, at_s = self._backup.copies(pool), self._backup.revision, monotonic()
            found = self._digests.get(pool)
            if found is not None and found.revision == revision and at_s - found.at_s < CONTENT_S:
                return found.content
            digests = copies.digests(pool)
        total = keys = 0
        for each in digests:
            total, keys = total ^ each, keys + 1
            if keys % TURN_KEYS == 0:
                await anyio.sleep(0)
        self._digests[pool] = ContentDigest(revision, at_s, f"{keys} {total:x}")
        return self._digests[pool].content

    async def put_jobs_back(self, pool: PoolId, memory: str, jobs: Sequence[Any]) -> None:
        """Take jobs of a copy."""
        queues: Any = self._access.node.feature("queues")
        await queues.put_back(pool, memory, jobs)

    # a pool without a quorum

    async def losses(self, pool: PoolId) -> dict[str, Any]:
        """Report a pool's voters and this node's newest decision, for an operator who considers `recover`."""
        self._refuse_outside(pool)
        decides = await self._has_quorum(pool)
        with self._access.step():
            stack, newest_ms = self._backup.stack(pool), self._backup.copies(pool).newest_ms(pool)
            if not stack.consensus.stopped:  # an engine may hold more than it has applied
                newest_ms = max(newest_ms, getattr(stack.consensus.machine.snapshot(), "newest_ms", 0))
            forgetful = stack.forgetful()
            lacks = {"catch_up": stack.catch_up(), "lacks_restored_keys": self._backup.lacks_restored_keys(pool)}
            has_vote = stack.state.id in {*stack.counted()}.difference(forgetful)
            status = {node: getattr(stack.table.member(node), "status", "unknown") for node in stack.counted()}
        voters = {node: "lost its disk" if node in forgetful else word for node, word in status.items()}
        found = {"pool": pool, "decides": bool(decides), "voters": voters, "newest_ms": newest_ms}
        return {**found, **lacks, "has_vote": has_vote, "can_tell": decides is not None}

    async def recover(self, pool: PoolId) -> dict[str, Any]:
        """Force a new quorum in a pool that has lost its own for good. Raises `ConflictError` if it may have one."""
        self._refuse_outside(pool)
        if (decides := await self._has_quorum(pool)) is None:
            do = "run `mpreg recover` at a hub that has caught up"
            raise ConflictError(f"this node catches up, and cannot tell whether {pool} has a quorum; {do}", where=pool)
        if decides:
            raise ConflictError(f"pool {pool} has a quorum, so there is nothing to recover", where=pool)
        without_state = await self._without_state(pool)
        with self._access.step():
            self._backup.recover(pool, without_state)
        with suppress(NotFoundError):
            queues: Any = self._access.node.feature("queues")
            await queues.rename(pool)
        return await self.losses(pool)
