"""`bind` and `unbind`, at a member of the queue's pool: writes the keys of a binding, and takes them to all hubs.

Gossip would spread the keys too, but nobody would know when it is done. So each hub passes them to the hubs of its
other pool, and responds when those have responded: a broadcast with feedback along the tree.
"""

from contextlib import suppress
from typing import Any

import anyio
from msgspec import Struct, msgpack, to_builtins

from mpreg_client.wire.jobs import SPREAD_S, Bind, Kept, check_binding
from mpreg_core import (
    DECODE_ERRORS,
    ForbiddenError,
    InvalidInputError,
    MpregError,
    NodeId,
    NotFoundError,
    OverloadedError,
    PoolId,
    Request,
    Scope,
    UnavailableError,
)
from mpreg_core.limits import BINDINGS_MAX
from mpreg_node import FeatureAccess
from mpreg_node.features.messages.bound_queues import Binding
from mpreg_node.features.state.binding_keys import scope_of
from mpreg_queues.feature import KeyVersions, Queues

SPREAD = "mpreg.queues.spread"
"""Internal service that takes a `Spread` from another node."""

ASK_S, RETRY_S = 5.0, 0.2

IN_TRANSIT_S = 1.0
"""Time that `unbind` leaves to the messages that were published just before it."""


class Spread(Struct, frozen=True, array_like=True):
    """The versions of a binding's keys, and the pools whose hubs get them from another node."""

    versions: KeyVersions
    covered: tuple[PoolId, ...] = ()


class Binder:
    """Runs the calls `Bind`."""

    def __init__(self, queues: Queues, access: FeatureAccess) -> None:
        self._queues = queues
        self._access = access
        self._spread: set[KeyVersions] = set()  # all hubs have these: programs bind again at each start
        access.serve(SPREAD, self._on_spread)

    async def run(self, call: Bind, pool: PoolId) -> Kept:
        """Add or remove a binding of one of this node's pools. After an error, the call can be repeated."""
        check_binding(call.queue, call.pattern)
        binding = Binding(pool, call.queue, call.pattern)
        await (self._remove(binding) if call.removes else self._add(binding))
        versions = self._queues.versions(binding.key)
        if versions and versions not in self._spread:
            await self._pass_on(Spread(versions))
            if len(self._spread) >= BINDINGS_MAX:
                self._spread.clear()
            self._spread.add(versions)
        return Kept()

    async def _add(self, binding: Binding) -> None:
        keys, scope = self._access.node.state, scope_of(binding.pool)
        if not await self._has(binding, scope):
            if len(set(self._queues.bound.of_pool(binding.pool)) - {binding}) >= BINDINGS_MAX:
                raise OverloadedError(f"pool {binding.pool} has {BINDINGS_MAX} bindings: unbind some, or use wildcards")
            await keys.put(binding.key, to_builtins(binding), scope=scope, consistency="linearizable")
        if scope != "federation" and not await self._has(binding, "federation"):
            await keys.put(binding.key, to_builtins(binding), scope="federation", consistency="eventual")

    async def _remove(self, binding: Binding) -> None:
        keys, scope = self._access.node.state, scope_of(binding.pool)
        if not await self._has(binding, scope) and binding.key not in self._queues.bound.by_key:
            return
        if scope != "federation":  # the copy may not have come here, and a delete needs it
            await keys.put(binding.key, to_builtins(binding), scope="federation", consistency="eventual")
        await anyio.sleep(IN_TRANSIT_S)
        with suppress(NotFoundError):
            await keys.delete(binding.key, scope=scope, consistency="linearizable")
        if scope != "federation":
            with suppress(NotFoundError):
                await keys.delete(binding.key, scope="federation", consistency="eventual")

    async def _has(self, binding: Binding, scope: Scope) -> bool:
        keys, is_copy = self._access.node.state, scope != scope_of(binding.pool)
        try:
            entry = await keys.get(binding.key, scope=scope, consistency="eventual" if is_copy else "linearizable")
        except NotFoundError:
            return False
        return bool(entry.value == to_builtins(binding))

    async def _on_spread(self, request: Request) -> None:
        if request.client:
            raise ForbiddenError(f"{SPREAD} is only for nodes: use `Queue.bind`")
        payload: Any = request.payload
        try:
            spread = msgpack.decode(payload, type=Spread)
        except (*DECODE_ERRORS, TypeError, ValueError) as error:
            raise InvalidInputError(f"expected the keys of a binding: {error}") from None
        await self._access.perform(lambda _, reply: self._queues.merge(spread.versions, reply))
        await self._pass_on(spread)

    async def _pass_on(self, spread: Spread) -> None:
        """Return when each hub beyond has the keys, or has failed. Raises `UnavailableError`."""
        payload = msgpack.encode(Spread(spread.versions, (*spread.covered, *self._queues.pools())))
        waiting = self._queues.hubs(but=spread.covered)

        async def tell(hub: NodeId) -> None:
            while True:
                try:
                    with suppress(NotFoundError):  # a hub without this service learns of the binding as an interest
                        await self._access.node.request(SPREAD, payload, target=hub, timeout=ASK_S, idempotent=True)
                    break
                except MpregError:
                    await anyio.sleep(RETRY_S)
                    if hub not in self._queues.hubs(but=spread.covered):
                        break
            waiting.remove(hub)

        with anyio.move_on_after(SPREAD_S):
            async with anyio.create_task_group() as tasks:
                for hub in sorted(waiting):
                    tasks.start_soon(tell, hub)
        if waiting:
            message = f"the change is stored, but {min(waiting)} or a hub behind it has not confirmed it: call again"
            raise UnavailableError(message, where=min(waiting), definite=False)
