"""`client.state`: the replicated keys, through the hub's internal services."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

import msgspec

from mpreg_client.flow_control.outgoing_writes import ClientWrites
from mpreg_client.keys.base import KeyValueBase
from mpreg_client.keys.quorum_hint import READ, WRITE, add_hint
from mpreg_client.keys.write_order import WriteOrder, raise_if_late
from mpreg_client.values.typed import typed_entry
from mpreg_client.wire import services as calls
from mpreg_client.wire.arguments import check_timeout, explains_wrong_calls
from mpreg_client.wire.lease_times import decision_s
from mpreg_core.api.messages import Json, TypeForm, Value
from mpreg_core.api.state import (
    ANYTHING,
    DEFAULT_SCOPE,
    Consistency,
    PolicyName,
    Scope,
    StateEntry,
)
from mpreg_core.errors import MpregError

ANSWER_S = 5.0
"""Time for a response, beyond the time that a long poll waits for a change."""

LIST_S = 10.0
"""Time for a page of a list. Before the first one, the hub confirms that it is up to date."""

AT_HUB = None
"""The destination of eventual writes, which wait for no pool."""


class CallHub(Protocol):
    """Calls an internal service of the hub, and converts the response to `kind`."""

    async def __call__[T = Any](
        self, service: str, call: msgspec.Struct, kind: type[T], timeout: float = 5.0, *, idempotent: bool = False
    ) -> T: ...


@explains_wrong_calls
class HubKeys(KeyValueBase):
    """The replicated keys, by way of a client. The docstrings are those of `KeysApi`."""

    def __init__(
        self,
        call: CallHub,
        default_scope: Callable[[], Scope],
        order: WriteOrder,
        on_time: Callable[[int], None],
        outgoing: ClientWrites,
    ) -> None:
        self._outgoing = outgoing
        self._order = order
        self._on_time = on_time
        self._ask = call
        self._default_scope = default_scope

    @property
    def default_scope(self) -> Scope:
        return self._default_scope()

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
        value = calls.to_json(value, from_program=True)
        call = calls.PutCall(key, value, scope, policy, if_version, if_absent, consistency, timeout, ttl, ephemeral)
        is_decided = call.named_consistency != "eventual"
        try:
            return await self._write(calls.PUT, call, StateEntry, timeout, value, is_decided)
        except MpregError as error:
            if is_decided and not call.is_conditional:
                add_hint(error, WRITE)
            raise

    async def take(self, key: str, value: Json, *, ttl: float, wait: float, scope: Scope = DEFAULT_SCOPE) -> StateEntry:
        call = calls.TakeCall(key, value, ttl, wait, scope)
        entry: StateEntry = await self._write(calls.TAKE, call, StateEntry, wait + ANSWER_S)
        self._outgoing.on_lease(decision_s(ttl))
        return entry

    async def _write[T = Any](
        self,
        service: str,
        call: calls.PutCall | calls.TakeCall | calls.DeleteCall,
        kind: type[T],
        timeout: float,
        value: Json = None,
        is_decided: bool = True,
    ) -> T:
        """Send a write in order with this client's other writes of the key. A large `value` waits for its turn."""
        check_timeout(timeout)
        if call.scope is DEFAULT_SCOPE:
            call.scope = self._default_scope()
        if type(call.key) is not str or type(call.scope) is not str:
            return await self._ask(service, call, kind, timeout)  # it raises the error that names the argument

        async def send(window: calls.Window, left_s: float) -> T:
            call.window = window
            if isinstance(call, calls.PutCall):
                call.timeout = left_s
            answer: Any = await self._ask(service, call, ANYTHING, left_s, idempotent=service == calls.TAKE)
            raise_if_late(answer)
            written = msgspec.convert(answer, calls.Written)
            self._on_time(written.wall_ms)
            if written.stamp:
                self._order.note(call.scope, call.key, written.stamp)
            return msgspec.convert(written.result, kind)

        write = partial(self._order.write, call.scope, call.key, send=send)
        return await self._outgoing.send(call.scope if is_decided else AT_HUB, call.key, value, timeout, write)

    async def find(self, key: str, scope: Scope, consistency: Consistency | None, timeout: float) -> StateEntry:
        call = calls.GetCall(key, scope, consistency, timeout)
        return await self._ask(calls.GET, call, StateEntry, timeout, idempotent=True)

    async def delete(
        self,
        key: str,
        *,
        scope: Scope = DEFAULT_SCOPE,
        if_version: str | None = None,
        consistency: Consistency | None = None,
    ) -> int:
        try:
            return await self._write(calls.DELETE, calls.DeleteCall(key, scope, if_version, consistency), int, ANSWER_S)
        except MpregError as error:
            if consistency != "eventual" and if_version is None:
                add_hint(error, WRITE)
            raise

    async def list[T = Any](
        self,
        prefix: str = "",
        kind: TypeForm[T] = ANYTHING,
        *,
        scope: Scope | None = None,
        consistency: Consistency | None = None,
    ) -> Sequence[StateEntry[T]]:
        """The same as `scan`. At an embedded node, `list` is not async and also returns the revision: prefer `scan`.

        :param prefix: the prefix of the keys. The default lists all.
        :param kind: the type of the value: a dataclass, a msgspec Struct, a pydantic model, or a JSON type such as
            `list[int]`.
        :param scope: only keys of this scope. The default lists all scopes.
        :param consistency: as in `scan`.
        :returns: each `StateEntry`, sorted by key and scope.
        :raises InvalidInputError: a value is not of the type `kind`.

        Example::

            keys = [entry.key for entry in await client.state.list("quotas/")]
        """
        found: list[StateEntry] = []
        call = calls.ListCall(prefix, scope, consistency=consistency)
        try:
            while more := await self._ask(calls.LIST, call, list[StateEntry], LIST_S, idempotent=True):
                found += more
                call.after = more[-1].key, more[-1].scope
        except MpregError as error:
            if consistency != "eventual":
                add_hint(error, READ)
            raise
        return [typed_entry(entry, kind) for entry in found]

    async def scan[T = Any](
        self,
        prefix: str = "",
        kind: TypeForm[T] = ANYTHING,
        *,
        scope: Scope | None = None,
        consistency: Consistency | None = None,
    ) -> Sequence[StateEntry[T]]:
        return await self.list(prefix, kind, scope=scope, consistency=consistency)

    async def renew(self, key: str, index: int, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 3.0) -> None:
        call = calls.RenewCall(key, index, scope, timeout)
        await self._ask(calls.RENEW, call, type(None), timeout, idempotent=True)
        self._outgoing.on_lease(timeout)

    async def look(self, call: calls.WatchCall) -> calls.WatchAnswer:
        return await self._ask(calls.WATCH, call, calls.WatchAnswer, call.wait + ANSWER_S, idempotent=True)
