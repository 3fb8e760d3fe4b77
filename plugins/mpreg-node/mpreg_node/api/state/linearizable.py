"""Linearizable key operations, for this node or for one below it.

A conditional write is a compare-and-swap in one decision. This node compares against its local state, and proposes the
write as the direct successor of the last decision that it knows (`Proposal.after`). If it missed a decision, the engine
rejects the proposal, and the node compares again. Only a failed comparison needs a linearizable read first, to rule out
stale local state.

A write with a `Window` follows only decisions within it. For an unconditional write, the window's end is the proposal's
`after`, so the engine enforces that however long the proposal is under way.
"""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec
from msgspec import structs

from mpreg_client.flow_control.byte_window import SMALL_BYTES
from mpreg_client.keys.write_order import raise_if_late
from mpreg_client.wire.services import Late, Window, to_json
from mpreg_client.wire.windows import STAMPS_PER_MS, LateWriteError, place_in
from mpreg_core.api.state import Scope
from mpreg_core.errors import (
    ConflictError,
    ExistsError,
    InvalidInputError,
    MpregError,
    NoQuorumError,
    NotFoundError,
)
from mpreg_core.frames.numbers import Seconds
from mpreg_core.ids import NodeId
from mpreg_core.units import ns, seconds
from mpreg_node.api.commands import Commands
from mpreg_node.api.state.restored_keys import RestoredKeys
from mpreg_node.api.state.watch_catchup import CatchUp, Span
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Lease, holder_of
from mpreg_node.crdt.store import ABSENT
from mpreg_node.crdt.value import decode_value, encode_value
from mpreg_node.crdt.version import version_of
from mpreg_node.features.spec import LOCKS
from mpreg_node.features.state.decisions import TO_CONVERT, DecisionMade
from mpreg_node.features.state.scopes import STATE_SERVICE
from mpreg_node.runtime import clock
from mpreg_node.runtime.driver import Driver

TAKE_CONFIRM_S = 3.0
"""Time for the read before a `take`, whose own timeout is only that of its wait for the holder."""

LIST_S = 5.0
"""Time for the read barrier before a list."""


class StateCall(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """A linearizable operation that one node forwards to another, which is in the pool of the scope.

    - `verb`: put, take, get, delete or renew.
    - `lease`: for put and take. The calling node made it.
    - `index`: for renew, the decision that granted the key.
    - `undecided`: for put. It may replace an eventual key, which was written without a decision.
    - `to_keeper`: the callee has the key's wait queue, as far as the caller knows.
    - `window`: for put, take and delete. If the call misses it, the response is `Late`.
    - `no_echo`: for put. The entry in the response lacks its value if that is the one of the call.
    """

    verb: str
    key: str
    scope: Scope
    timeout: Seconds
    value: Any = None
    if_version: str | None = None
    lease: Lease | None = None
    index: int = 0
    undecided: bool = False
    to_keeper: bool = False
    window: Window | None = None
    no_echo: bool = False


async def forward(call: StateCall, ask: Callable[[StateCall], Awaitable[Any]]) -> Any:
    """Send a call to another node. Raises `LateWriteError`, and what that node raised."""
    answer = await ask(call)
    raise_if_late(answer)
    return answer


class LinearizableAccess:
    """Executes or forwards linearizable operations. `feature` returns a plugin's feature, such as `locks`."""

    def __init__(
        self,
        driver: Driver,
        commands: Commands,
        feature: Callable[[str], Any],
        restored: RestoredKeys,
        catch_ups: CatchUp,
    ) -> None:
        self._catch_ups = catch_ups
        self._restored = restored
        self._driver = driver
        self._feature = feature
        self._commands = commands
        self._core = driver.core.itself

    async def act(self, call: StateCall, caller: NodeId = "") -> Any:
        """Execute an operation if this node is in the deciding pool, else forward it up the tree.

        Returns the entry, or the revision of a removal. `caller` is the node that forwarded it, if any. If the call
        misses its window, that node gets `Late`; without one, this raises `LateWriteError`.
        """
        try:
            return await self._act(call, caller)
        except LateWriteError as late:
            if not caller:
                raise
            return Late(late.stamp)

    async def _act(self, call: StateCall, caller: NodeId) -> Any:
        above = self._core.replication.scopes.above(call.scope)
        if not caller:
            self._check_kind(call)
        if above is not None:
            ask = partial(self._commands.ask_above, above, STATE_SERVICE)

            async def send(left_s: float) -> Any:
                call.timeout = left_s
                result = await self._forward(call, lambda it: ask(to_json(it), it.timeout))
                return result if caller else self._with_own_revision(call, result)

            if call.verb not in ("put", "delete"):
                return await send(call.timeout)
            return await self._commands.forwarded.send(above, str(call.key), call.value, call.timeout, send)
        if call.verb == "take":
            if self._restored.may_lack(full := self._core.replication.scopes.full(call.scope, call.key)):
                end_ns = clock.now_ns() + ns(call.timeout)
                await self._confirm(full, call.timeout + TAKE_CONFIRM_S, TAKE_CONFIRM_S)
                call.timeout = max(0.0, seconds(end_ns - clock.now_ns()))
            place_in(call.window, 0, self._core.state.wall_ms)  # its caller may have given up long ago
        if call.verb in ("take", "renew"):
            return await self._feature(LOCKS).act(call)
        if call.verb == "put":
            entry = (await self._decide(call, caller)).written(call.key)
            if call.no_echo and entry.value == call.value:
                return {name: part for name, part in msgspec.to_builtins(entry).items() if name != "value"}
            return entry
        if call.verb == "delete":
            if call.if_version is not None and self._holder(call):
                await self._feature(LOCKS).release(call, lambda: self._decide(call, caller))
            else:
                await self._decide(call, caller)
            return self._core.replication.store.revision
        await self._confirm(self._core.replication.scopes.full(call.scope, call.key), call.timeout)
        return self._core.replication.get(call.key, call.scope)

    def _with_own_revision(self, call: StateCall, result: Any) -> Any:
        """Replace the deciding node's revision by one from which a watch at this node gets all later changes."""
        store = self._core.replication.store
        if call.verb == "delete" and isinstance(result, int):
            return store.revision
        if call.verb not in ("put", "get") or not isinstance(result, dict) or "revision" not in result:
            return result
        full = self._core.replication.scopes.full(call.scope, call.key)
        is_here = bool(payload := store.payload(full)) and version_of(payload) == result["version"]
        return result | {"revision": store.revision_of(full) if is_here else store.revision}

    async def confirm_prefix(self, span: Span) -> None:
        """Wait until all earlier writes of the keys with a prefix are applied here. Raises `NoQuorumError`."""
        replication = self._core.replication
        is_member = replication.scopes.above(span.scope) is None
        if is_member:
            await self._driver.perform(lambda core, answer: core.decisions.read(answer, span.scope, ns(LIST_S)))
            if not replication.restores.is_incomplete(span.full):
                return
        else:
            await self._commands.wait_for_hub(LIST_S / 2)
        proof = await self._catch_ups.shared_round(span)
        if not (proof.has_restored if is_member else proof.has_decisions):
            message = f"this node cannot confirm that it has all keys of {span.full.pool}: too few of its hubs respond"
            raise NoQuorumError(message, where=self._core.state.id, definite=True)

    async def _forward(self, call: StateCall, ask: Callable[[StateCall], Awaitable[Any]]) -> Any:
        """Forward a call, so that a large value does not come back in the response."""
        if call.verb == "put" and len(msgspec.json.encode(to_json(call.value))) > SMALL_BYTES:
            entry = await forward(structs.replace(call, no_echo=True), ask)
            return {"value": decode_value(encode_value(to_json(call.value))), **entry}
        return await forward(call, ask)

    async def _confirm(self, full: FullKey, timeout_s: float, grace_s: float = 0.0) -> None:
        """Read barrier: wait until all earlier writes of a key are applied here. Raises `NoQuorumError`."""
        end_ns = clock.now_ns() + ns(timeout_s)
        await self._driver.perform(lambda core, answer: core.decisions.read(answer, full.scope, ns(timeout_s)))
        if self._restored.may_lack(full):
            await self._restored.fetch(full, seconds(end_ns - clock.now_ns()), grace_s)

    async def _decide(self, call: StateCall, caller: NodeId) -> DecisionMade:
        end_ns, is_sure, newest = clock.now_ns() + ns(call.timeout), False, 0
        full, until = self._core.replication.scopes.full(call.scope, call.key), call.window.until if call.window else 0
        missing: NotFoundError | None = None
        while True:
            if call.if_version == ABSENT and self._restored.may_lack(full):  # the engine would not refuse the write
                await self._confirm(full, max(0.0, seconds(end_ns - clock.now_ns())))
            left_s = seconds(end_ns - clock.now_ns())
            if left_s <= 0:
                message = "concurrent writes to the key won until the deadline: nothing was written"
                raise NoQuorumError(message, where=call.key, definite=True)
            try:
                if call.if_version is not None:
                    self._check_version(call, call.if_version)
                elif call.verb == "delete":
                    self._check_holder(call, caller or self._core.state.id)
                missing = None
            except MpregError as error:
                if not is_sure:
                    await self._confirm(full, left_s)  # this node may have missed a decision
                    is_sure = True
                    continue
                if not (isinstance(error, NotFoundError) and call.window and call.window.after):
                    raise
                missing = error  # an earlier put of the same writer may be under way: a tombstone shuts it out
            newest = max(newest, self._core.decisions.newest(full))
            after = place_in(call.window, newest * STAMPS_PER_MS, self._core.state.wall_ms)
            made = await self._commands.decide(
                call.key, call.value, call.scope, left_s,
                gone=call.verb == "delete", exactly_next=call.if_version is not None, lease=call.lease,
                converts=call.undecided,
                above=after // STAMPS_PER_MS, until=until // STAMPS_PER_MS if until else None,
            )  # fmt: skip
            if made.applied:
                if missing is not None:
                    raise missing
                return made
            made.check(call.key, self._core.state.id)
            # Another decision came first. It may have been only a lease renewal: compare again.
            is_sure, newest = False, made.decided.index

    # conditions: each raises its error if it does not hold, as far as this node knows

    def _check_holder(self, call: StateCall, caller: NodeId) -> None:
        """Check an unconditional removal: only the holder may remove a key that has a lease."""
        version = self._core.replication.get(call.key, call.scope).version
        holder = self._holder(call)
        if holder not in ("", caller):
            message = (
                f"node {holder} holds the lease of this key, not {caller}: nothing was removed; "
                f"to remove the key anyway, name its version: if_version {version}"
            )
            raise ConflictError(message, where=call.key)

    def _holder(self, call: StateCall) -> str:
        replication = self._core.replication
        return holder_of(replication.store.state(replication.scopes.full(call.scope, call.key)))

    def _check_version(self, call: StateCall, expected: str) -> None:
        replication = self._core.replication
        full = replication.scopes.full(call.scope, call.key)
        state = replication.store.state(full)
        found = version_of(replication.store.payload(full)) if state is not None and state.alive() else ABSENT
        if found == ABSENT and call.verb == "delete":
            replication.get(call.key, call.scope)  # raises that there is none
        if found == expected == ABSENT:
            return
        if expected == ABSENT:
            raise ExistsError(f"the key exists, with version {found}", where=call.key)
        self._check_kind(call)
        if found != expected:
            now = "there is no key" if found == ABSENT else f"it has {found}"
            message = f"expected version {expected}, but {now}; another write came first: read the key again"
            raise ConflictError(message, where=call.key)

    def _check_kind(self, call: StateCall) -> None:
        """Refuse a condition on an eventual key. That is no `ConflictError`, after which callers try again."""
        replication = self._core.replication
        full = replication.scopes.full(call.scope, call.key)
        if call.if_version not in (None, ABSENT) and replication.store.consistency(full) == "eventual":
            message = f"the key is eventual, so a write can have no condition: leave out if_version, or {TO_CONVERT}"
            raise InvalidInputError(message, where=call.key)
