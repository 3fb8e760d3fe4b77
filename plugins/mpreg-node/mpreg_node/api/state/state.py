"""`node.state`: replicated keys as programs and services use them.

An eventual access is a matter of this node alone. A linearizable one is decided by the pool that the scope means; if
this node is not in that pool, it forwards the call up the tree. Whatever has a condition is linearizable. A call
that names no consistency follows the kind of its key.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, get_args

import anyio
import msgspec

from mpreg_client.keys.base import KeyValueBase
from mpreg_client.keys.quorum_hint import READ, WRITE, add_hint
from mpreg_client.keys.write_order import WriteOrder
from mpreg_client.values.typed import typed_entry
from mpreg_client.wire.arguments import check_choice, check_timeout, explains_wrong_calls
from mpreg_client.wire.services import (
    DeleteCall,
    Late,
    PutCall,
    TakeCall,
    WatchAnswer,
    WatchCall,
    Window,
    Written,
    to_json,
)
from mpreg_client.wire.windows import LateWriteError
from mpreg_core.api.messages import Json, TypeForm, Value
from mpreg_core.api.state import (
    ANYTHING,
    DEFAULT_SCOPE,
    Consistency,
    PolicyName,
    Scope,
    StateApi,
    StateChange,
    StateEntry,
)
from mpreg_core.errors import ConflictError, InvalidInputError, MpregError, NotFoundError
from mpreg_core.ids import PoolId
from mpreg_core.units import NS_PER_S
from mpreg_node.access.reserved import POLICY_KEYS
from mpreg_node.api.commands import Commands
from mpreg_node.api.state.linearizable import LinearizableAccess, StateCall
from mpreg_node.api.state.restored_keys import RestoredKeys
from mpreg_node.api.state.watch_catchup import CatchUp, Span
from mpreg_node.api.state.watches import Watchers
from mpreg_node.crdt.clock import Stamp
from mpreg_node.crdt.store import ABSENT
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.shared.journaled_store import STATE_JOURNAL
from mpreg_node.features.spec import LOCKS
from mpreg_node.features.state.lost_values import LOST
from mpreg_node.kernel.kernel import STILL_NS
from mpreg_node.runtime import clock
from mpreg_node.runtime.driver import Driver

_NUMBERS = (int, float)
_CONSISTENCIES = get_args(Consistency)

DELETE_S = 5.0
"""Timeout of a delete."""

WAKING_NS, HEAR_S = 2 * NS_PER_S, 0.1
"""Within `WAKING_NS` of a pause, a write over HTTP waits `HEAR_S`: its caller may have disconnected."""


@explains_wrong_calls
class Keys(KeyValueBase, StateApi):
    """The keys of one node. The docstrings are those of `StateApi`."""

    def __init__(self, driver: Driver, commands: Commands, feature: Callable[[str], Any]) -> None:
        self._driver = driver
        self._commands = commands
        self._core = driver.core.itself
        self.catch_ups = CatchUp(driver, commands)
        self.watchers = Watchers(driver.core.itself, self.catch_ups)
        self.restored = RestoredKeys(driver, self.catch_ups)
        self.decided = LinearizableAccess(driver, commands, feature, self.restored, self.catch_ups)
        self._feature = feature
        self._order = WriteOrder(lambda: self._core.state.wall_ms)
        self._waking = anyio.Lock()
        self._begun_ns = self._core.state.now_ns

    @property
    def default_scope(self) -> Scope:
        return self._core.state.default_scope

    async def put(
        self,
        key: str,
        value: Value,
        *,
        scope: Scope = DEFAULT_SCOPE,
        policy: PolicyName | None = None,
        if_version: str | None = None,
        if_absent: bool = False,
        consistency: Consistency | None = None,
        timeout: float = 5.0,
        ttl: float | None = None,
        ephemeral: bool = False,
    ) -> StateEntry:
        plain = to_json(value, from_program=True)
        call = PutCall(key, plain, scope, policy, if_version, if_absent, consistency, timeout, ttl, ephemeral)
        try:
            return (await self._put(call))[0]
        except MpregError as error:
            if call.named_consistency != "eventual" and not call.is_conditional:
                add_hint(error, WRITE)
            raise

    async def _put(self, call: PutCall) -> tuple[StateEntry, Stamp]:
        """Return the entry, and the stamp of an eventual write that has a window."""
        key, scope, policy = call.key, self._scope(call.scope), call.policy
        _check_condition(call.if_version, call.consistency, if_absent=call.if_absent)
        if not isinstance(call.timeout, _NUMBERS):
            check_timeout(call.timeout)

        def put(core: NodeCore) -> tuple[StateEntry, Stamp]:
            return core.writes.put(key, call.value, scope, policy, call.ttl, call.ephemeral, call.window)

        named, replication = call.named_consistency, self._core.replication
        if (named or replication.consistency_of(key, scope, is_ephemeral=call.ephemeral)) == "eventual":
            return await self._commands.write(STATE_JOURNAL, put, call.timeout)
        if policy not in (None, "consensus"):
            what = "a write with a condition" if call.is_conditional else "a linearizable write"
            raise InvalidInputError(f"{what} needs the policy consensus, got {policy}: leave out the policy", where=key)
        asked_ns, lease, locks = 0, None, None
        if call.ttl is not None or call.ephemeral:
            with self._driver.step() as core:
                asked_ns, lease = core.state.now_ns, core.leases.lease(call.ttl, ephemeral=call.ephemeral)
            locks = self._feature(LOCKS)
        expected = ABSENT if call.if_absent else call.if_version
        write = StateCall("put", key, scope, call.timeout, call.value, expected, lease, window=call.window)
        write.undecided = not call.is_conditional and (policy == "consensus" or self._was_deleted_here(key, scope))
        try:
            decided: StateEntry = msgspec.convert(await self._decide(write), StateEntry)
        except ConflictError:
            if named is None and await self._proves_eventual(key, scope):
                return await self._commands.write(STATE_JOURNAL, put, call.timeout)
            raise
        if locks is not None:
            locks.hold(decided, lease, asked_ns)
        return decided, 0

    def _was_deleted_here(self, key: str, scope: Scope) -> bool:
        """True if this node has the tombstone of an eventual key, which the deciding pool may still lack."""
        full, store = self._core.replication.scopes.full(scope, key), self._core.replication.store
        return store.consistency(full) is None and bool(store.payload(full))

    async def _proves_eventual(self, key: str, scope: Scope) -> bool:
        """Fetch a key of which this node knows no kind, because the deciding pool has refused a write of it."""
        full, store = self._core.replication.scopes.full(scope, key), self._core.replication.store
        if store.consistency(full) is None:
            await self.catch_ups.gather(Span(scope, full.domain, key, is_prefix=False))
        return store.consistency(full) == "eventual"

    async def take(self, key: str, value: Json, *, ttl: float, wait: float, scope: Scope = DEFAULT_SCOPE) -> StateEntry:
        return (await self._take(TakeCall(key, value, ttl, wait, scope)))[0]

    async def _take(self, call: TakeCall) -> tuple[StateEntry, Stamp]:
        lease = self._core.leases.lease(call.ttl, ephemeral=False)  # the lease restarts when the key is granted
        take = StateCall(
            "take", call.key, self._scope(call.scope), call.wait, call.value, lease=lease, window=call.window
        )
        return msgspec.convert(await self._decide(take), StateEntry), 0

    async def write(self, call: PutCall | TakeCall | DeleteCall) -> object:
        """Execute a client's write. With a window, the response is `Written` or `Late`."""
        try:
            result: object
            if isinstance(call, PutCall):
                result, stamp = await self._put(call)
            else:
                result, stamp = await (self._take(call) if isinstance(call, TakeCall) else self._delete(call))
        except LateWriteError as late:
            return Late(late.stamp)
        return result if call.window is None else Written(result, self._core.state.wall_ms, stamp)

    @property
    def was_paused(self) -> bool:
        """True just after a pause of this process. A request may then have waited in its socket for long."""
        state, now_ns = self._core.state, clock.now_ns()
        return now_ns > state.now_ns + STILL_NS or self._begun_ns < state.woke_ns > now_ns - WAKING_NS

    async def hear_callers(self) -> None:
        """Wait until the node has read what follows a request: if its caller has hung up, the handler is cancelled."""
        end = anyio.current_time() + HEAR_S
        async with self._waking:  # requests keep their order
            await anyio.sleep_until(end)

    async def _decide(self, call: StateCall) -> Any:
        """Execute a linearizable write. If it has no window, this node is its writer."""
        if call.window is not None or type(call.key) is not str:  # the latter raises the error that names the key
            return await self.decided.act(call)

        def send(window: Window, left_s: float) -> Awaitable[Any]:
            timeout_s = call.timeout if call.verb == "take" else left_s
            return self.decided.act(msgspec.structs.replace(call, window=window, timeout=timeout_s))

        timeout_s = call.timeout + (DELETE_S if call.verb == "take" else 0)
        return await self._order.write(call.scope, call.key, timeout_s, send)

    def _scope(self, scope: Scope) -> Scope:
        return self._core.state.default_scope if scope is DEFAULT_SCOPE else scope

    async def find(self, key: str, scope: Scope, consistency: Consistency | None, timeout: float) -> StateEntry:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        if consistency == "eventual" or (consistency is None and self._core.replication.is_read_here(key, scope)):
            return self._here(key, scope)
        _check_condition(None, consistency)
        try:
            entry = msgspec.convert(await self.decided.act(StateCall("get", key, scope, timeout)), StateEntry)
        except NotFoundError:
            self._core.replication.get(key, scope)  # its error names this node's other scopes, not those of the pool's
            raise
        return self._here(key, scope) if entry.policy != "consensus" and self._was_deleted_here(key, scope) else entry

    async def confirm(self, prefix: str, scope: Scope | None, consistency: Consistency | None) -> None:
        _check_condition(None, consistency)
        if consistency == "eventual" or (consistency is None and prefix.startswith((*POLICY_KEYS, LOST))):
            return
        replication = self._core.replication
        others = () if scope else replication.scopes_with_decisions(prefix)
        for each in sorted({scope or self.default_scope, *others}):
            if consistency or replication.scopes.can_commit(each):
                await self.decided.confirm_prefix(Span(each, replication.scopes.domain(each), prefix, is_prefix=True))

    def _here(self, key: str, scope: Scope) -> StateEntry:
        """Return the local entry. The entry, or the `NotFoundError`, has a note if the scope's pool is unreachable."""
        note = self._core.replication.scopes.cut_off(scope)
        try:
            return msgspec.structs.replace(self._core.replication.get(key, scope), note=note)
        except NotFoundError as error:
            error.message += f"; {note}" if note else ""
            raise

    async def delete(
        self,
        key: str,
        *,
        scope: Scope = DEFAULT_SCOPE,
        if_version: str | None = None,
        consistency: Consistency | None = None,
    ) -> int:
        try:
            return (await self._delete(DeleteCall(key, scope, if_version, consistency)))[0]
        except MpregError as error:
            if consistency != "eventual" and if_version is None:
                add_hint(error, WRITE)
            raise

    async def _delete(self, call: DeleteCall) -> tuple[int, Stamp]:
        key, scope = call.key, self._scope(call.scope)
        _check_condition(call.if_version, call.consistency)
        is_here = (
            call.consistency == "eventual" if call.consistency else self._core.replication.is_read_here(key, scope)
        )
        if not is_here or call.if_version is not None or self._here(key, scope).policy == "consensus":
            write = StateCall("delete", key, scope, DELETE_S, if_version=call.if_version, window=call.window)
            try:
                return msgspec.convert(await self._decide(write), int), 0
            except ConflictError:
                if call.consistency or call.if_version is not None:
                    raise
                if not (self._was_deleted_here(key, scope) or await self._proves_eventual(key, scope)):
                    raise
        return await self._commands.write(
            STATE_JOURNAL, lambda core: core.writes.delete(key, scope, call.window), DELETE_S
        )

    async def renew(self, key: str, index: int, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 3.0) -> None:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        await self.decided.act(StateCall("renew", key, scope, timeout, index=index))

    async def look(self, call: WatchCall) -> WatchAnswer:
        if call.scope is DEFAULT_SCOPE:
            call.scope = self._core.state.default_scope
        return await self.watchers.look(call)

    async def give_back(self) -> None:
        """Remove this node's ephemeral linearizable keys: the deciding pool may not see that it leaves."""
        with suppress(NotFoundError):  # without the feature, there are none
            await self._feature(LOCKS).give_back()

    def list[T = Any](
        self, prefix: str = "", kind: TypeForm[T] = ANYTHING, *, scope: Scope | None = None
    ) -> tuple[Sequence[StateEntry[T]], int]:
        found, revision = self.iterate(prefix, scope=scope)
        return [typed_entry(entry, kind) for entry in found], revision

    async def scan[T = Any](
        self,
        prefix: str = "",
        kind: TypeForm[T] = ANYTHING,
        *,
        scope: Scope | None = None,
        consistency: Consistency | None = None,
    ) -> Sequence[StateEntry[T]]:
        try:
            await self.confirm(prefix, scope, consistency)
        except MpregError as error:
            add_hint(error, READ)
            raise
        return self.list(prefix, kind, scope=scope)[0]

    def iterate(
        self, prefix: str = "", *, scope: Scope | None = None, after: tuple[str, str] = ("", "")
    ) -> tuple[Iterator[StateEntry], int]:
        replication = self._core.replication
        return replication.entries(prefix, scope, after), replication.store.revision

    def changes(
        self, since: int, prefix: str = "", *, scope: Scope | None = None, most: int | None = None
    ) -> tuple[Sequence[StateChange], int]:
        return self._core.replication.changes(since, prefix, scope, most)

    async def catch_up_pool(self, pool: str) -> bool:
        """Merge all keys of a pool from other members, voters first. Return False if one of them did not respond.

        :meta private:
        """
        roots = [root for root in self._core.replication.scopes.everywhere("") if root.pool == pool]
        return all([await self.catch_ups.gather(Span(root.scope, root.domain, "", True)) for root in roots])

    async def catch_up(self, revision: int, key: str, *, scope: Scope = DEFAULT_SCOPE, is_prefix: bool = False) -> None:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        replication = self._core.replication
        if not replication.first_revision - 1 <= revision <= replication.store.revision:
            await self.catch_ups.reach(Span(scope, replication.scopes.domain(scope), key, is_prefix))

    def pool(self, scope: Scope = DEFAULT_SCOPE) -> PoolId:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        return self._core.replication.scopes.full(scope).pool


def _check_condition(if_version: str | None, consistency: Consistency | None, *, if_absent: bool = False) -> None:
    if consistency is not None:
        check_choice("consistency", consistency, _CONSISTENCIES)
    if if_version == "":
        message = "expected the version of an entry, got an empty one; to create a key if there is none: if_absent"
        raise InvalidInputError(message, where="if_version")
    if if_absent and if_version is not None:
        raise InvalidInputError("expected if_version or if_absent, got both", where="if_absent")
