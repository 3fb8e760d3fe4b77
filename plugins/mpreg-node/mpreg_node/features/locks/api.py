"""How the node's `state`, and other nodes, reach the locks of a node.

One hub keeps the line of a lock. If this node is not that hub, it passes on who wants the lock, and who gives it back.
"""

import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, get_args

import anyio

from mpreg_core import (
    ConflictError,
    MpregError,
    NodeId,
    NoQuorumError,
    NotFoundError,
    Scope,
    StateEntry,
    UnavailableError,
    ns,
)
from mpreg_node import FeatureAccess
from mpreg_node.api.linearizable import STATE_SERVICE, StateCall
from mpreg_node.api.rpc import answering, fitting
from mpreg_node.crdt.registers import Lease
from mpreg_node.features.locks.feature import Locks
from mpreg_node.features.locks.views import LockSeen, LookCall, Waiting, seen, told
from mpreg_node.features.spec import Answer
from mpreg_node.features.state.decisions import DecisionMade

logger = logging.getLogger("mpreg.node")

LOCKS = "mpreg.locks"
"""The service that tells who has the locks."""

SCOPES: tuple[Scope, ...] = get_args(Scope)
KEEPER_S = 1.0
"""How long a node waits for another one that keeps a line, beside the time that the other one is to wait."""

GIVE_BACK_S = 1.0
"""How long a node that leaves waits until its ephemeral linearizable keys are removed."""


class LocksApi:
    """`node.feature("locks")`."""

    def __init__(self, locks: Locks, access: FeatureAccess) -> None:
        self._locks = locks
        self._access = access
        access.serve(LOCKS, answering(LookCall, self._look))

    async def act(self, call: StateCall) -> Any:
        """Take a key in turn: gives the entry. Or renew its lease. This node is in the pool that decides."""
        if call.verb == "renew":
            return await self._renew(call)
        if keeper := self._keeper(call):
            try:
                return await self._pass_on(keeper, call, call.timeout)
            except (ConflictError, NoQuorumError, NotFoundError):
                raise
            except MpregError:
                pass  # the keeper is lost, or of an older release: this node can do the same
        return await self._take(call)

    async def release(self, call: StateCall, remove: Callable[[], Awaitable[object]]) -> None:
        """Give back a key: the next program in the line has it then. `remove` does so at this node."""
        may_be_gone = False
        if keeper := self._keeper(call):
            try:
                await self._pass_on(keeper, call)
                return
            except (ConflictError, NoQuorumError, NotFoundError):
                raise
            except MpregError as error:
                may_be_gone = not error.definite
        try:
            await remove()
        except (ConflictError, NotFoundError):
            if not may_be_gone:
                raise

    def _keeper(self, call: StateCall) -> NodeId:
        return "" if call.to_keeper else self._locks.keeper(call.scope, call.key)

    async def _pass_on(self, keeper: NodeId, call: StateCall, wait_s: float = 0.0) -> Any:
        """Ask the keeper of a line, which passes the call on to nobody."""
        call.to_keeper = True
        return await self._access.ask(keeper, STATE_SERVICE, call, Any, timeout_s=KEEPER_S + wait_s)

    async def _take(self, call: StateCall) -> StateEntry:
        """Wait in this node's line for the key."""
        lines, answers = self._locks.lines, list[Answer]()

        def take(_: object, answer: Answer) -> None:
            answers.append(answer)
            lines.take(answer, call.scope, call.key, call.value, call.lease, ns(call.timeout))

        try:
            made: DecisionMade = await self._access.perform(take)
        except BaseException:  # whoever asked was cancelled, or had its time
            with self._access.step():
                for answer in answers:
                    lines.leave(answer, call.scope, call.key, call.value)
            raise
        made.check(call.key, self._locks.node)
        if not made.applied:
            raise UnavailableError("another decision about the key came first; ask again", where=call.key)
        return made.written(call.key)

    async def _renew(self, call: StateCall) -> None:
        made: DecisionMade = await self._access.perform(
            lambda _, answer: self._locks.leases.renew(answer, call.scope, call.key, call.index)
        )
        if not made.applied:
            raise UnavailableError("the renewal was not decided; ask again", where=call.key)

    # who has them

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
            found: list[LockSeen] = await self._access.ask(None, LOCKS, LookCall(scope), list[LockSeen], climb=above)
            return found
        pool = self._locks.scopes.full(scope)
        held, lines = self._locks.held(pool.pool, scope), self._lines(scope)

        async def ask(keeper: NodeId) -> None:
            with suppress(MpregError):  # its line is lost
                call = LookCall(scope, lines=True)
                lines.update(await self._access.ask(keeper, LOCKS, call, dict[str, list[Waiting]], timeout_s=KEEPER_S))

        async with anyio.create_task_group() as tasks:
            for keeper in {self._locks.keeper(scope, full.key) for full in held} - {""}:
                tasks.start_soon(ask, keeper)
        return list(fitting(seen(pool, held, lines)))

    def _lines(self, scope: Scope) -> dict[str, list[Waiting]]:
        waiting = self._locks.lines.waiting(self._locks.scopes.full(scope).pool, scope)
        return {key: [told(value) for value in line] for key, line in waiting.items()}

    async def _look(self, call: LookCall) -> object:
        return self._lines(call.scope) if call.lines else await self.seen(call.scope)

    # the keys that end with this node

    def hold(self, entry: StateEntry, lease: Lease, asked_ns: int) -> None:
        """This node asked for a key at `asked_ns`, and got it as `entry`. Renew it, if it is to end with the node."""
        if lease.pool:
            with self._access.step():
                self._locks.leases.hold(entry, lease, asked_ns)

    async def give_back(self) -> None:
        """Remove them, because this node leaves. It takes `GIVE_BACK_S` at most. What is still there ends by itself."""
        with anyio.move_on_after(GIVE_BACK_S):
            async with anyio.create_task_group() as tasks:
                for entry in self._locks.leases.mine():
                    tasks.start_soon(self._give_back, entry)

    async def _give_back(self, entry: StateEntry) -> None:
        try:
            await self._access.node.state.delete(entry.key, scope=entry.scope, if_version=entry.version)
        except MpregError as error:
            logger.info("the key %s was not given back: %s", entry.key, error, extra={"event": "LockKept"})
