"""The async API of a node's queues, for programs, other nodes and the HTTP API."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from random import getrandbits
from typing import Any, get_args

import anyio
import msgspec
from msgspec.structs import replace

from mpreg_client.wire.jobs import (
    QUEUES,
    WORK,
    Answer,
    Bind,
    Call,
    CopiedJob,
    Look,
    NewJob,
    Put,
    QueueSeen,
    Seen,
    calls,
    encode,
    id_within,
)
from mpreg_core import DECODE_ERRORS, InvalidInputError, MpregError, NotFoundError, Principal, Request, Scope
from mpreg_core.api.headers import decode_headers
from mpreg_node import FeatureAccess
from mpreg_queues.backup import QueueBackup, parts
from mpreg_queues.binder import Binder
from mpreg_queues.feature import PendingCall, Queues

HISTORY_ID_TIMEOUT_S = 5.0
"""Time limit for a pool to decide on its history id."""

SCOPES: tuple[Scope, ...] = get_args(Scope)


class QueuesApi:
    """The object that `node.feature("queues")` returns."""

    def __init__(self, queues: Queues, access: FeatureAccess) -> None:
        self._queues = queues
        self._access = access
        self._binder = Binder(queues, access)
        queues.options = lambda: access.in_force()[0].resolved.services["queues"]
        for service in (QUEUES, WORK):
            access.serve(service, self._serve)

    async def ask(self, call: Call, producer: Principal | None = None) -> Answer:
        """Run a call, and wait for its outcome. `producer` is the verified caller of a `Put`."""
        if isinstance(call, Bind) and (pool := self._queues.own_pool(call.scope)):
            return await self._binder.run(call, pool)
        pending_calls: list[PendingCall] = []
        try:
            outcome: Answer = await self._access.perform(
                lambda _, reply: pending_calls.append(self._queues.act(call, reply, producer))
            )
        except BaseException:  # the caller was cancelled
            with self._access.step():
                for pending_call in pending_calls:
                    pending_call.cancel()
            raise
        return outcome

    async def seen(self, scope: Scope = "federation") -> tuple[QueueSeen, ...]:
        """Return the statistics of a scope's queues, sorted by name."""
        seen = await self.ask(Look(scope))
        assert isinstance(seen, Seen)
        return seen.queues

    async def all(self) -> list[QueueSeen]:
        """Return the queues of all pools that this node is in, or that decide for it, except unreachable ones."""
        found: dict[tuple[str, str], QueueSeen] = {}
        for scope in SCOPES:
            with suppress(MpregError):
                found |= {(queue.pool, queue.name): queue for queue in await self.seen(scope)}
        return [queue for _, queue in sorted(found.items())]

    # backups

    async def copy(self, pool: str) -> tuple[str, Iterator[list[tuple[Any, ...]]]]:
        """Return the pool's history id, and a snapshot of its jobs in parts. Without a quorum, the id is empty."""
        backups, name = self._backup_of(pool), ""
        if next(backups.held(), None) is None:
            return name, iter(())
        with anyio.move_on_after(HISTORY_ID_TIMEOUT_S):
            name = await self._access.perform(lambda _, reply: backups.get_history_id(f"{getrandbits(64):x}", reply))
        with self._access.step():
            return name, parts(backups.held())

    async def rename(self, pool: str) -> None:
        """Give the pool a new history id: it may have lost decisions, so no earlier backup may rely on its acks."""
        backups = self._backup_of(pool)
        if backups.name:
            with anyio.move_on_after(HISTORY_ID_TIMEOUT_S):
                await self._access.perform(lambda _, reply: backups.rename(f"{getrandbits(64):x}", reply))

    async def needs(self, pool: str, name: str, jobs: Sequence[Any]) -> dict[str, tuple[int, int]]:
        """Check jobs as `put_back` gets them. Return the room that they take and the room that is left, by limit."""
        backups, found = self._backup_of(pool), _copied(jobs)
        needs: dict[str, tuple[int, int]] = await self._access.perform(
            lambda _, reply: backups.needs(name, found, reply)
        )
        return needs

    async def put_back(self, pool: str, name: str, jobs: Sequence[Any]) -> None:
        """Restore jobs from the lines of a backup. Those that the pool still has are not enqueued twice."""
        backups, found = self._backup_of(pool), _copied(jobs)
        await self._access.perform(lambda _, reply: backups.restore(name, found, reply))

    def _backup_of(self, pool: str) -> QueueBackup:
        if pool not in self._queues.backups:
            raise NotFoundError(f"this node is not in pool {pool}; ask a member of it", where="pool")
        return self._queues.backups[pool]

    async def _serve(self, request: Request) -> bytes:
        payload: Any = request.payload
        try:
            call = calls.decode(payload)
        except (*DECODE_ERRORS, TypeError) as error:
            raise InvalidInputError(f"expected a call about queues: {error}") from None
        if not isinstance(call, Put):
            return encode(await self.ask(call))
        _check_headers(call.jobs)
        if request.client and request.identity and {"operator", "admin"}.isdisjoint(request.identity.roles):
            # All queues of a pool share the ids. With another team's id, a client would suppress that team's job.
            jobs = tuple(replace(job, id=id_within(call.queue, job.name or job.id)) for job in call.jobs)
            call = replace(call, jobs=jobs)
        return encode(await self.ask(call, request.identity))


def _check_headers(jobs: Sequence[NewJob | CopiedJob]) -> None:
    """Raise `InvalidInputError` for headers that no worker could read."""
    for block in {job.headers for job in jobs}:
        decode_headers(block)


def _copied(jobs: Sequence[Any]) -> list[CopiedJob]:
    try:
        found = [job if isinstance(job, CopiedJob) else msgspec.convert(job, CopiedJob) for job in jobs]
    except msgspec.ValidationError as error:
        raise InvalidInputError(f"expected the jobs of a backup: {error}", where="jobs") from None
    _check_headers(found)
    return found
