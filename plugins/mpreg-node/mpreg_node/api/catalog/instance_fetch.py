"""Fetches the details of instances on demand, by scatter-gather along the tree.

A node queries the hub above it. A hub of the global pool queries those members of its pools that advertise the services
in the directory, and each of these queries the members below it. Responses are cached for a moment, or until the
directory changes.
"""

from collections import OrderedDict
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from secrets import token_hex
from typing import Annotated

import anyio
from msgspec import Meta, Struct, field, msgpack, structs

from mpreg_client.wire.catalog import Part, PartCall, fetch
from mpreg_client.wire.services import CATALOG_GATHER, to_json
from mpreg_core.api.catalog import Instance
from mpreg_core.errors import MpregError, UnavailableError, did_you_mean
from mpreg_core.frames.numbers import Seconds
from mpreg_core.ids import NodeId
from mpreg_core.names import Name
from mpreg_core.units import MIB, NS_PER_MS, NS_PER_S
from mpreg_node.api.catalog.discovery import (
    instances_here,
    lost_elsewhere,
    lost_here,
    named,
    owned_here,
    samples,
    through,
    with_id,
)
from mpreg_node.api.commands import Commands
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.registry.directory import Advertisement
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.runtime import clock

TIMEOUT_S = 3.0
LEFT_FOR_NEXT = 0.7
"""The share of its timeout that a node gives the next one, so that its own response is in time."""

CACHE_NS = 500 * NS_PER_MS
CACHED_MAX = 4_096
ASKED_MAX = 64
"""Limit of concurrent queries."""

SERVICES_MAX = 2_000
"""Limit of services in one query."""

PART_BYTES = 400 * 1024
PARTS_NS, PARTS_BYTES_MAX = 10 * NS_PER_S, 64 * MIB
"""Retention and total size of large responses whose parts are being fetched. Over the size, callers must retry."""


_fetched: ContextVar[list[int] | None] = ContextVar("fetched", default=None)


@contextmanager
def fetched_sizes() -> Iterator[list[int]]:
    """Collect the size of each response that this task's queries get from other nodes, before any filter."""
    token = _fetched.set(sizes := list[int]())
    try:
        yield sizes
    finally:
        _fetched.reset(token)


class GatherCall(Struct, frozen=True, omit_defaults=True):
    """The instances of the service or the id `name`. Without one, those of `limit` services after the name `after`.

    With `below`, only of these services, and only at and below the asked node. With `is_id`, `name` is an id
    even if a service has that name, lost instances count, and no cache is used: the answer decides on access.
    """

    name: Name = ""
    after: Name = ""
    limit: Annotated[int, Meta(ge=0, le=SERVICES_MAX)] = 0
    below: Annotated[tuple[Name, ...], Meta(max_length=SERVICES_MAX)] | None = None
    timeout: Seconds = TIMEOUT_S
    is_id: bool = False


class Gathered(Struct):
    """`lost` instances matter only if their region has no other. `hint` suggests names for an unknown one.

    If `next` is not empty, it is the last service of this answer, and more follow.
    """

    instances: list[Instance] = field(default_factory=list)
    lost: list[Instance] = field(default_factory=list)
    unreachable: list[NodeId] = field(default_factory=list)
    next: str = ""
    hint: str = ""


class NodeLocation(Struct, frozen=True):
    """A node's region, and the host that it advertises."""

    region: Name
    host: Name


class Cached(Struct):
    """A member's answer, valid until `until_ns` while the directory has the same `rows`. One task fetches it."""

    lock: anyio.Lock
    rows: Hashable = None
    until_ns: int = 0
    answer: Gathered | None = None


class InstanceFetcher:
    """Client and server of the gather calls."""

    def __init__(self, core: NodeCore, commands: Commands) -> None:
        self._core = core
        self._commands = commands
        self._cache: OrderedDict[tuple[NodeId, GatherCall], Cached] = OrderedDict()
        self._responses: BoundedCache[str, bytes] = BoundedCache(CACHED_MAX, PARTS_BYTES_MAX)

    def clear(self) -> None:
        """Drop the cached responses, so that the next query reaches the other nodes."""
        self._cache.clear()

    def expire(self) -> None:
        """Drop the responses whose time is over. They may be large, and no further query may come."""
        while self._cache and self._is_stale(next(iter(self._cache.values()))):
            self._cache.popitem(last=False)
        self._responses.expire(clock.now_ns())

    async def gather(self, call: GatherCall) -> Gathered:
        """Return the instances that a call selects. A node that does not respond is listed, and nothing is raised."""
        state = self._core.state
        if call.is_id:
            return await self._with_id(call)
        if call.below is not None:
            return await self._from_pools(call, call.below, only_below=True)
        parent = state.parent if state.upper != "global" else None
        if parent is None:
            return self._with_owned(await self._at_top(call), call)
        hub = state.member(parent)
        responds = self._core.uplink.hub or (hub is not None and hub.status == "alive" and hub.draining)
        above = await self._query(parent, call, self._core.directory.version) if responds else None
        if above is None:
            found = await self._at_top(structs.replace(call, timeout=call.timeout * (1 - LEFT_FOR_NEXT)))
            found.unreachable.append(parent)
            return self._with_owned(found, call)
        names = self._names(structs.replace(call, limit=SERVICES_MAX))
        names = tuple(name for name in names if not above.next or name <= above.next)
        own = await self._from_pools(structs.replace(call, timeout=call.timeout / 4), names, only_below=True)
        return self._merged(parent, above, own)

    async def _with_id(self, call: GatherCall) -> Gathered:
        """Search below this node, and above it unless `call.below`. It ends at a node that holds the registration."""
        core, state, name, found = self._core, self._core.state, call.name, Gathered()

        async def ask(node: NodeId, below: tuple[str, ...] | None) -> None:
            asked = structs.replace(call, below=below, timeout=call.timeout * LEFT_FOR_NEXT)
            try:
                self._add(found, node, await self.fetch(node, CATALOG_GATHER, asked, Gathered, asked.timeout))
            except MpregError:
                found.unreachable.append(node)

        if name not in core.registrations.held_keys():
            parent = state.parent if state.upper != "global" and call.below is None else None
            async with anyio.create_task_group() as tasks:
                for node in self._may_know(name, only_below=call.below is not None) - {parent}:
                    tasks.start_soon(ask, node, (name,))
                if parent is not None:
                    tasks.start_soon(ask, parent, None)
        here, lost = with_id(core, name)  # last, so that it is still true when the caller acts
        here += (it for it in found.instances if it.id == name)
        lost += (it for it in found.lost if it.id == name)
        return Gathered(here, lost, found.unreachable)

    def _may_know(self, name: str, *, only_below: bool) -> set[NodeId]:
        """Return the members that advertise an id. If there are none, those with lost instances, which have no rows."""
        state, directory = self._core.state, self._core.directory
        members = [(stack, member) for stack, member, _ in directory.holders(name)]
        members = members or [(stack, member) for stack, member, _, _ in lost_elsewhere(self._core)]
        return {it.id for stack, it in members if not only_below or stack.tier == state.lower}

    def _with_owned(self, found: Gathered, call: GatherCall) -> Gathered:
        """Add the applications that this node's hub would report for it."""
        for it in owned_here(self._core):
            is_in_page = call.after < it.service and (not found.next or it.service <= found.next)
            if call.name in (it.service, it.id) if call.name else is_in_page:
                found.instances.append(it)
        return found

    def _merged(self, parent: NodeId, above: Gathered, own: Gathered) -> Gathered:
        """Merge the parent's result with the local one. The local instances are fresher; the parent's breakers count,
        too.
        """
        nodes = {self._core.state.id, *(it.node for it in own.instances)}
        tripped = {(it.service, it.id): it for it in above.instances if it.node in nodes and it.breaker != "closed"}
        instances = list(through(self._core, parent, (it for it in above.instances if it.node not in nodes)))
        for instance in own.instances:
            seen = tripped.get((instance.service, instance.id)) if instance.breaker == "closed" else None
            changed = {"breaker": seen.breaker, "breaker_reason": seen.breaker_reason} if seen is not None else {}
            instances.append(structs.replace(instance, **changed))
        lost = [it for it in above.lost if it.node != self._core.state.id]
        lost += (it for it in own.lost if it.node == self._core.state.id)
        return Gathered(instances, lost, [*above.unreachable, *own.unreachable], above.next, above.hint)

    async def _at_top(self, call: GatherCall) -> Gathered:
        names = self._names(structs.replace(call, limit=call.limit + 1))
        has_more = not call.name and len(names) > call.limit
        found = await self._from_pools(call, names[: call.limit] if has_more else names, only_below=False)
        if has_more:
            found.next = names[call.limit - 1]
        if call.name and not found.instances and not found.lost:
            found.hint = did_you_mean(call.name, named(self._core.directory.services()))
        return found

    def _names(self, call: GatherCall) -> tuple[str, ...]:
        if call.name:
            return (call.name,)
        return tuple(sorted(name for name in named(self._core.directory.services()) if name > call.after)[: call.limit])

    async def _from_pools(self, call: GatherCall, names: tuple[str, ...], *, only_below: bool) -> Gathered:
        """The instances here, and those behind the members of this node's pools.

        A name that is no service here may be an id.
        """
        core, found = self._core, Gathered()
        offers: dict[NodeId, dict[str, Advertisement]] = {}
        for name in names:
            found.instances += instances_here(core, name)
            found.lost += lost_here(core, name)
            for offer in core.directory.offers(name):
                if not offer.is_uplink and (not only_below or offer.stack.tier == core.state.lower):
                    offers.setdefault(offer.member.id, {})[name] = offer
        limiter = anyio.CapacityLimiter(ASKED_MAX)
        async with anyio.create_task_group() as tasks:
            for member, offered in offers.items():
                tasks.start_soon(self._add_member, found, member, offered, call, limiter)
        if call.name and not (offers or found.instances or found.lost):
            await self._add_id(found, call, only_below=only_below)
        return found

    async def _add_member(
        self,
        found: Gathered,
        name: NodeId,
        offers: dict[str, Advertisement],
        call: GatherCall,
        limiter: anyio.CapacityLimiter,
    ) -> None:
        member, answer = next(iter(offers.values())).member, None
        is_asked = member.status != "failed"
        if is_asked:
            async with limiter:
                asked = GatherCall(below=tuple(offers), timeout=call.timeout)
                answer = await self._query(name, asked, tuple(offer.groups for offer in offers.values()))
        if answer is None:
            answer = Gathered(unreachable=[name] if is_asked else [])
            for service, offer in offers.items():
                for group, instance in samples(service, offer, is_reached=not is_asked):
                    is_listed = group.instances or (member.tier == "cluster" and member.status == "failed")
                    (answer.instances if is_listed else answer.lost).append(instance)
        self._add(found, name, answer)

    async def _add_id(self, found: Gathered, call: GatherCall, *, only_below: bool) -> None:
        core, name = self._core, call.name
        for service in dict.fromkeys(service for service, _ in core.directory.instances.named(name)):
            found.instances += (it for it in instances_here(core, service) if it.id == name)
        for stack, member, _ in core.directory.holders(name):
            if not only_below or stack.tier == core.state.lower:
                answer = await self._query(member.id, GatherCall(name, below=(name,), timeout=call.timeout), None)
                self._add(found, member.id, answer or Gathered(unreachable=[member.id]))

    def _add(self, found: Gathered, member: NodeId, answer: Gathered) -> None:
        found.instances += through(self._core, member, answer.instances)
        found.lost += answer.lost
        found.unreachable += answer.unreachable

    async def _query(self, node: NodeId, call: GatherCall, rows: Hashable) -> Gathered | None:
        """Return another node's response, or None if there is none. Concurrent equal queries share one request."""
        key, timeout_s = (node, structs.replace(call, timeout=0.0)), call.timeout * LEFT_FOR_NEXT
        self.expire()
        cached = self._cache.setdefault(key, Cached(anyio.Lock()))
        self._cache.move_to_end(key)
        with anyio.move_on_after(timeout_s + 0.1):
            async with cached.lock:
                if cached.until_ns <= clock.now_ns() or cached.rows != rows:
                    try:
                        answer = await self.fetch(
                            node, CATALOG_GATHER, structs.replace(call, timeout=timeout_s), Gathered, timeout_s
                        )
                    except MpregError:
                        answer = None
                    cached.answer, cached.rows, cached.until_ns = answer, rows, clock.now_ns() + CACHE_NS
                return cached.answer
        return None

    def _is_stale(self, cached: Cached) -> bool:
        return len(self._cache) >= CACHED_MAX or (cached.until_ns <= clock.now_ns() and not cached.lock.locked())

    async def fetch[T](self, node: NodeId, service: str, call: Struct, kind: type[T], timeout_s: float) -> T:
        """Call another node, and assemble its response from all parts. Raises `MpregError`."""
        return await fetch(partial(self._request, node, timeout_s), service, call, kind)

    async def _request(self, node: NodeId, timeout_s: float, service: str, call: Struct) -> object:
        reply = await self._commands.request(service, to_json(call), target=node, timeout_s=timeout_s, idempotent=True)
        if (sizes := _fetched.get()) is not None and isinstance(reply.payload, bytes):
            sizes.append(len(reply.payload))
        return reply.payload

    # paged responses

    def in_parts[T](self, answer: Callable[[T], Awaitable[object]]) -> Callable[[T], Awaitable[bytes]]:
        """A service that gives the first part of its answer, and keeps the rest for `part`."""

        async def first_part(call: T) -> bytes:
            data, name = msgpack.encode(await answer(call)), ""
            if len(data) > PART_BYTES:
                name, now_ns = f"{self._core.state.id}/{token_hex(16)}", clock.now_ns()  # no other caller can guess it
                self._responses.keep(now_ns, name, data, now_ns + PARTS_NS, len(data))
            return msgpack.encode(Part(name, len(data), data[:PART_BYTES]))

        return first_part

    async def part(self, call: PartCall) -> bytes:
        """A later part of an answer. Raises `UnavailableError` if the answer is no longer kept."""
        data = self._responses.get(clock.now_ns(), call.answer)
        if data is None:
            raise UnavailableError("this response is no longer cached; retry with a smaller limit")
        return msgpack.encode(Part(call.answer, len(data), data[call.offset : call.offset + PART_BYTES]))
