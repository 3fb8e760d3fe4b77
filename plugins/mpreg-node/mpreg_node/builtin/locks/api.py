"""Async API of the feature `locks`, for the node's `state` and for other nodes.

One hub owns the wait queue of a lock. Other nodes forward acquire and release calls to that owner.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, get_args

import anyio

from mpreg_client.locks.semaphores import LINE, SEMAPHORES, size_of
from mpreg_client.wire.services import LEASE_AGES
from mpreg_core import (
    ConflictError,
    InvalidInputError,
    Json,
    MpregError,
    NodeId,
    NoQuorumError,
    NotFoundError,
    Request,
    Scope,
    StateEntry,
    UnavailableError,
    ns,
    seconds,
)
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_node import FeatureAccess
from mpreg_node.api.rpc import answering, fitting
from mpreg_node.api.state.linearizable import StateCall, forward
from mpreg_node.crdt.registers import Lease
from mpreg_node.features.locks.feature import Locks
from mpreg_node.features.locks.leases import TRY_NS
from mpreg_node.features.locks.views import LockSeen, LocksQuery, Waiting, seen, waiting_of
from mpreg_node.features.spec import Answer
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.features.state.scopes import STATE_SERVICE

logger = logging.getLogger("mpreg.node")

LOCKS = "mpreg.locks"
"""Internal service that lists locks and their holders."""

SCOPES: tuple[Scope, ...] = get_args(Scope)
OWNER_TIMEOUT_S = 1.0
"""Time-out of a call to a wait queue's owner, in addition to the time that the caller waits for the lock."""

READ_S = 2.0
"""Least time-out of the read barrier before a permit is taken."""

CHECKED_MAX = 256
"""Requests for permits that a hub remembers. One that it has forgotten is checked again."""

GIVE_BACK_S = 1.0
"""Time that a leaving node allows for releasing its ephemeral linearizable keys."""


class LocksApi:
    """`node.feature("locks")`."""

    def __init__(self, locks: Locks, access: FeatureAccess) -> None:
        self._locks = locks
        self._access = access
        self._checked: dict[tuple[Scope, str], Json] = {}  # permit -> the last value whose size was checked
        access.serve(LOCKS, answering(LocksQuery, self._on_query))
        access.serve(LEASE_AGES, self._on_ages)

    async def act(self, call: StateCall) -> Any:
        """Acquire a key and return its entry, or renew its lease. This node is in the deciding pool."""
        if call.verb == "renew":
            return await self._renew(call)
        if call.key.startswith(SEMAPHORES) and not call.to_keeper and size_of(call.value) is not None:
            await self._check_size(call)
        if owner := self._owner(call):
            try:
                return await self._forward(owner, call, call.timeout)
            except ConflictError, NoQuorumError, NotFoundError:
                raise
            except MpregError:
                pass  # the owner is lost: this node can do the same
        return await self._take(call)

    async def release(self, call: StateCall, remove: Callable[[], Awaitable[object]]) -> None:
        """Release a key to the next waiter. `remove` does that locally, if no other node owns the wait queue.

        In a slow pool, the decision goes on after the caller's timeout.
        """
        timeout_s = call.timeout
        call.timeout = max(timeout_s, seconds(self._locks.timeout_ns(call.scope, call.key)))
        with anyio.move_on_after(timeout_s):
            return await self._release(call, remove)
        raise NoQuorumError("the pool has not decided the release yet: its outcome is unknown", where=call.key)

    async def _release(self, call: StateCall, remove: Callable[[], Awaitable[object]]) -> None:
        may_be_gone = False
        if owner := self._owner(call):
            try:
                await self._forward(owner, call)
                return
            except ConflictError, NoQuorumError, NotFoundError:
                raise
            except MpregError as error:
                may_be_gone = not error.definite
        try:
            await remove()
        except ConflictError, NotFoundError:
            if not may_be_gone:
                raise

    async def _check_size(self, call: StateCall) -> None:
        """Raise `ConflictError` if a permit of the semaphore is held with another size.

        Only the holder of the semaphore's wait queue takes a permit, so no other one is taken after the read barrier.
        A repeated request needs no second one. That would wait for the request's own grant, which is revoked meanwhile.
        """
        prefix, _, part = call.key.rpartition("/")
        size = size_of(call.value)
        is_checked = part == LINE or self._checked.get((call.scope, call.key)) == call.value
        if is_checked and self._other_size(call.scope, prefix, size) is None:
            return
        end, read_ns = anyio.current_time() + call.timeout, ns(max(READ_S, call.timeout))
        await self._access.perform(lambda core, answer: core.decisions.read(answer, call.scope, read_ns))
        call.timeout = max(0.0, end - anyio.current_time())
        if (other := self._other_size(call.scope, prefix, size)) is not None:
            message = (
                f"the semaphore {prefix.removeprefix(SEMAPHORES)!r} is held with the size {other}, got {size}; "
                "pass the same size, or retry when no permit is held"
            )
            raise ConflictError(message, where=self._locks.node)
        self._checked.pop((call.scope, call.key), None)
        self._checked[call.scope, call.key] = call.value
        if len(self._checked) > CHECKED_MAX:
            del self._checked[next(iter(self._checked))]

    def _other_size(self, scope: Scope, prefix: str, size: object) -> object:
        """Return the size of a held permit that differs from `size`, if this node knows one."""
        sizes = (size_of(value) for part, value in self._locks.below(scope, f"{prefix}/") if part.isdigit())
        return next((other for other in sizes if other not in (None, size)), None)

    def _owner(self, call: StateCall) -> NodeId:
        return "" if call.to_keeper else self._locks.owner(call.scope, call.key)

    async def _forward(self, owner: NodeId, call: StateCall, wait_s: float = 0.0) -> Any:
        """Forward a call to the wait queue's owner, which does not forward it again."""
        call.to_keeper = True
        timeout_s = OWNER_TIMEOUT_S + wait_s
        return await forward(call, lambda it: self._access.ask(owner, STATE_SERVICE, it, Any, timeout_s=timeout_s))

    async def _take(self, call: StateCall) -> StateEntry:
        """Acquire the key through this node's wait queue."""
        queues, answers = self._locks.wait_queues, list[Answer]()

        def take(_: object, answer: Answer) -> None:
            answers.append(answer)
            queues.take(answer, call.scope, call.key, call.value, call.lease, ns(call.timeout))

        try:
            made: DecisionMade = await self._access.perform(take)
        except BaseException:  # the caller was cancelled or timed out
            with self._access.step():
                for answer in answers:
                    queues.leave(answer, call.scope, call.key, call.value)
            raise
        made.check(call.key, self._locks.node)
        if not made.applied:
            raise UnavailableError("a concurrent write to the key was committed first; retry", where=call.key)
        return made.written(call.key)

    async def _renew(self, call: StateCall) -> None:
        """Wait for a renewal for the caller's timeout. Its proposal may stay open for longer."""
        made: DecisionMade | None = None
        with anyio.move_on_after(max(call.timeout, seconds(TRY_NS))):
            made = await self._access.perform(
                lambda _, answer: self._locks.leases.renew(answer, call.scope, call.key, call.index)
            )
        if made is None or not made.applied:
            raise UnavailableError("the renewal was not committed; retry", where=call.key)

    async def _on_ages(self, request: Request) -> bytes:
        payload: Any = request.payload
        try:
            return self._locks.leases.ages.answer(payload)
        except (*DECODE_ERRORS, TypeError) as error:
            raise InvalidInputError(f"expected the ages of leases: {error}") from None

    # listing

    async def all(self) -> list[LockSeen]:
        """The locks of all pools that this node is in, or that decide for it. One out of reach is left out."""
        found: dict[tuple[str, str], list[LockSeen]] = {}
        for scope in SCOPES:
            with suppress(MpregError):
                for lock in await self.seen(scope):
                    found.setdefault((lock.pool, scope), []).append(lock)
        return [lock for _, locks in sorted(found.items()) for lock in locks]

    async def seen(self, scope: Scope = "federation") -> list[LockSeen]:
        """The locks of a scope, and who waits for them; as many as fit into an answer."""
        above = self._locks.scopes.above(scope)
        if above is not None:
            found: list[LockSeen] = await self._access.ask(None, LOCKS, LocksQuery(scope), list[LockSeen], climb=above)
            return found
        pool = self._locks.scopes.full(scope)
        held, lines = self._locks.held(pool.pool, scope), self._waiters(scope)

        async def ask(owner: NodeId) -> None:
            with suppress(MpregError):  # its wait queue is lost
                call = LocksQuery(scope, lines=True)
                lines.update(
                    await self._access.ask(owner, LOCKS, call, dict[str, list[Waiting]], timeout_s=OWNER_TIMEOUT_S)
                )

        async with anyio.create_task_group() as tasks:
            for owner in {self._locks.owner(scope, full.key) for full in held} - {""}:
                tasks.start_soon(ask, owner)
        return list(fitting(seen(pool, held, lines)))

    def _waiters(self, scope: Scope) -> dict[str, list[Waiting]]:
        waiting = self._locks.wait_queues.waiting(self._locks.scopes.full(scope).pool, scope)
        return {key: [waiting_of(value) for value in line] for key, line in waiting.items()}

    async def _on_query(self, call: LocksQuery) -> object:
        return self._waiters(call.scope) if call.lines else await self.seen(call.scope)

    # ephemeral keys of this node

    def hold(self, entry: StateEntry, lease: Lease, asked_ns: int) -> None:
        """Keep renewing the lease of `entry`, requested at `asked_ns`, if the key is ephemeral."""
        if lease.pool:
            with self._access.step():
                self._locks.leases.hold(entry, lease, asked_ns)

    async def give_back(self) -> None:
        """Release this node's ephemeral keys before it leaves, within `GIVE_BACK_S`. The rest expire."""
        with anyio.move_on_after(GIVE_BACK_S):
            async with anyio.create_task_group() as tasks:
                for entry in self._locks.leases.mine():
                    tasks.start_soon(self._give_back, entry)

    async def _give_back(self, entry: StateEntry) -> None:
        try:
            await self._access.node.state.delete(entry.key, scope=entry.scope, if_version=entry.version)
        except MpregError as error:
            logger.info("the key %s was not released: %s", entry.key, error, extra={"event": "LockKept"})
