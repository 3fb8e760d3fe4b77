"""`node.state`: replicated keys as programs and services use them.

An eventual access is a matter of this node alone. A linearizable one is decided by the pool that the scope means; if
this node is not in that pool, it forwards the call up the tree. Whatever has a condition is linearizable.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, get_args

import msgspec

from mpreg_client.arguments import check_choice, check_timeout, explains_wrong_calls
from mpreg_client.state import KeyValueBase
from mpreg_client.typed import typed_entry
from mpreg_client.wire.services import WatchAnswer, WatchCall, to_json
from mpreg_core.api.messages import Json, T, TypeForm, Value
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
from mpreg_core.errors import InvalidInputError, NotFoundError
from mpreg_core.ids import PoolId
from mpreg_node.api.commands import Commands
from mpreg_node.api.linearizable import LinearizableAccess, StateCall
from mpreg_node.api.watch_catchup import CatchUp, Span
from mpreg_node.api.watches import Watchers
from mpreg_node.crdt.store import ABSENT
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.spec import LOCKS
from mpreg_node.runtime.driver import Driver
from mpreg_node.storage.journaled_store import STATE_JOURNAL

_NUMBERS = (int, float)

DELETE_S = 5.0
"""Timeout of a delete."""


@explains_wrong_calls
class Keys(KeyValueBase, StateApi):
    """The keys of one node. The docstrings are those of `StateApi`."""

    def __init__(self, driver: Driver, commands: Commands, feature: Callable[[str], Any]) -> None:
        self._driver = driver
        self._commands = commands
        self._core = driver.core.itself
        self.catch_ups = CatchUp(driver, commands)
        self.watchers = Watchers(driver.core.itself, self.catch_ups)
        self.decided = LinearizableAccess(driver, commands, feature)
        self._feature = feature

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
        consistency: Consistency = "eventual",
        timeout: float = 5.0,
        ttl: float | None = None,
        ephemeral: bool = False,
    ) -> StateEntry:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        _check_condition(if_version, consistency, if_absent=if_absent)
        if not isinstance(timeout, _NUMBERS):
            check_timeout(timeout)
        plain = to_json(value, from_program=True)

        def put(core: NodeCore) -> StateEntry:
            lease = core.leases.lease(ttl, ephemeral=ephemeral)
            entry = core.replication.put(key, plain, scope, policy, None, lease)
            core.leases.hold(scope, key, plain, lease)
            return entry

        is_conditional = if_absent or if_version is not None
        if not (is_conditional or consistency == "linearizable" or policy == "consensus"):
            entry = await self._commands.write(STATE_JOURNAL, put, timeout)
            return msgspec.structs.replace(entry, note=self._core.replication.scopes.cut_off(scope))
        if policy not in (None, "consensus"):
            what = "a write with a condition" if is_conditional else "a linearizable write"
            raise InvalidInputError(f"{what} needs the policy consensus, got {policy}: leave out the policy", where=key)
        asked_ns, lease, locks = 0, None, None
        if ttl is not None or ephemeral:
            with self._driver.step() as core:
                asked_ns, lease = core.state.now_ns, core.leases.lease(ttl, ephemeral=ephemeral)
            locks = self._feature(LOCKS)
        expected = ABSENT if if_absent else if_version
        call = StateCall("put", key, scope, timeout, plain, expected, lease)
        decided: StateEntry = msgspec.convert(await self.decided.act(call), StateEntry)
        if locks is not None:
            locks.hold(decided, lease, asked_ns)
        return decided

    async def take(self, key: str, value: Json, *, ttl: float, wait: float, scope: Scope = DEFAULT_SCOPE) -> StateEntry:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        lease = self._core.leases.lease(ttl, ephemeral=False)  # it begins anew when it is this program's turn
        call = StateCall("take", key, scope, wait, value, lease=lease)
        return msgspec.convert(await self.decided.act(call), StateEntry)

    async def find(self, key: str, scope: Scope, consistency: Consistency, timeout: float) -> StateEntry:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        if consistency == "eventual":
            return self._here(key, scope)
        check_choice("consistency", consistency, get_args(Consistency))
        return msgspec.convert(await self.decided.act(StateCall("get", key, scope, timeout)), StateEntry)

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
        consistency: Consistency = "eventual",
    ) -> int:
        if scope is DEFAULT_SCOPE:
            scope = self._core.state.default_scope
        _check_condition(if_version, consistency)
        is_eventual = consistency == "eventual" and if_version is None
        if is_eventual and self._here(key, scope).policy != "consensus":
            return await self._commands.write(
                STATE_JOURNAL, lambda core: core.replication.delete(key, scope, None), DELETE_S
            )
        call = StateCall("delete", key, scope, DELETE_S, if_version=if_version)
        return msgspec.convert(await self.decided.act(call), int)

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

    def list(
        self, prefix: str = "", kind: TypeForm[T] = ANYTHING, *, scope: Scope | None = None
    ) -> tuple[Sequence[StateEntry[T]], int]:
        found, revision = self.iterate(prefix, scope=scope)
        return [typed_entry(entry, kind) for entry in found], revision

    async def scan(
        self, prefix: str = "", kind: TypeForm[T] = ANYTHING, *, scope: Scope | None = None
    ) -> Sequence[StateEntry[T]]:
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


def _check_condition(if_version: str | None, consistency: Consistency, *, if_absent: bool = False) -> None:
    if consistency != "eventual":
        check_choice("consistency", consistency, get_args(Consistency))
    if if_version == "":
        message = "expected the version of an entry, got an empty one; to create a key if there is none: if_absent"
        raise InvalidInputError(message, where="if_version")
    if if_absent and if_version is not None:
        raise InvalidInputError("expected if_version or if_absent, got both", where="if_absent")
