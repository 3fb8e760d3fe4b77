"""The grants that a client needs for the internal services of its hub.

The kernel lets a role with grants call only the services in `BY_GRANTS`, and only at its own hub. Each has a rule here.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, NamedTuple, cast

import anyio
import msgspec
from msgspec import structs

from mpreg_client.wire import jobs
from mpreg_client.wire import services as calls
from mpreg_client.wire.catalog import CatalogCall
from mpreg_client.wire.services import to_json
from mpreg_core.api.messages import Handler, Payload, Request
from mpreg_core.api.state import StateEntry
from mpreg_core.contracts.events import ServingChanged
from mpreg_core.errors import InvalidInputError, UnavailableError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_node.access.authorization import Action
from mpreg_node.access.enforcement import Access
from mpreg_node.api import client_views
from mpreg_node.api.access.event_access import may_see_entry
from mpreg_node.api.access.key_access import (
    PrefixView,
    as_written,
    may_list,
    require_read,
    require_shown,
    require_write,
)
from mpreg_node.api.access.registration_access import registrant_of
from mpreg_node.api.access.visibility import Visible
from mpreg_node.api.rpc import decode_call
from mpreg_node.api.running_node import RunningNode
from mpreg_node.features.clients.session import ClientSession
from mpreg_node.features.node_core import NodeCore

AUDITED_VERBS = ("register", "deregister", "maintenance", "set_tags", "lend", "return")

VIEW = "#"
"""Separates the process run in a watch's `life` from its `PrefixView`. All clients return `life` unread."""


class ClientCall(NamedTuple):
    """A client's request. `handler` gives the response that an operator would get."""

    access: Access
    request: Request
    handler: Handler

    def unfiltered(self) -> Awaitable[Any]:
        return self.handler(self.request)


class ServiceAccess:
    """Puts a rule before the handler of each service in `BY_GRANTS`."""

    def __init__(self, node: RunningNode, core: NodeCore) -> None:
        self._node = node
        self._requests = core.requests
        self._polls: dict[anyio.CancelScope, Callable[[], bool]] = {}  # each with whether it is still allowed
        self.rules: Mapping[str, Callable[[ClientCall], Awaitable[Payload]]] = {
            **dict.fromkeys((calls.CATALOG_PART, calls.DROPPED, calls.ECHO, calls.MEMBERS), ClientCall.unfiltered),
            calls.GET: self._get,
            calls.PUT: self._put,
            calls.DELETE: partial(self._change, calls.DeleteCall, None),
            calls.RENEW: partial(self._change, calls.RenewCall, "consensus"),
            calls.PROPOSE: partial(self._change, calls.ProposeCall, "consensus"),
            calls.TAKE: self._take,
            calls.LIST: self._list,
            calls.WATCH: self._watch,
            calls.EVENTS: self._events,
            calls.DISCOVER: self._discover,
            calls.CATALOG: self._catalog,
            calls.CLUSTERS: self._clusters,
            calls.QUEUES: self._queues,
            calls.WORK: self._queues,
        }

    def serve(self, service: str, handler: Handler) -> None:
        """Set the handler of an internal service."""
        assert service.startswith("mpreg."), f"expected a service whose name begins with 'mpreg.', got {service!r}"
        self._node.add_handler(service, self._guarded(service, handler) if service in calls.BY_GRANTS else handler)

    def _guarded(self, service: str, handler: Handler) -> Handler:
        rule, waits, is_audited = self.rules[service], service in calls.WAITS, service == calls.CLUSTERS

        async def guarded(request: Request) -> Payload:
            if not request.client or len(request.path) > 1:  # of a node, or of a built-in role at another door
                return await handler(request)
            session = self._requests.client_of(request.id)
            if not isinstance(session, ClientSession):
                raise UnavailableError("the caller no longer waits for this request")
            may_lose_role = waits and session.principal is not None
            if session.may_ask_until_ns and not (may_lose_role or is_audited):
                return await handler(request)
            access = self._node.access(session.access.identity, "client", str(session.source))  # reports in a step
            return await rule(ClientCall(access, request, handler))

        return guarded

    def on_reload(self) -> None:
        """End the long polls that have lost their grant."""
        for scope, is_allowed in self._polls.items():
            if not is_allowed():
                scope.cancel()

    @contextmanager
    def _as_long_as(self, is_allowed: Callable[[], bool]) -> Iterator[anyio.CancelScope]:
        """A scope that a reload cancels unless it `is_allowed` then."""
        with anyio.CancelScope() as scope:
            self._polls[scope] = is_allowed
            try:
                yield scope
            finally:
                del self._polls[scope]

    async def _poll(self, it: ClientCall, action: Action, name: str) -> Any:
        """Run a long poll for as long as the caller has the grant."""
        it.access.require(action, name)
        with self._as_long_as(partial(it.access.may, action, name)):
            return await it.unfiltered()
        it.access.require(action, name)
        raise UnavailableError("the roles changed while this call waited; retry")

    # keys

    async def _get(self, it: ClientCall) -> Payload:
        call = decode_call(it.request, calls.GetCall)
        await require_read(it.access, self._node.keys, call.key, call.scope)
        entry = await self._node.keys.find(**structs.asdict(call))
        require_shown(it.access, entry)
        return to_json(entry)

    async def _put(self, it: ClientCall) -> Payload:
        call = decode_call(it.request, calls.PutCall)
        is_decided = call.named_consistency == "linearizable"
        await require_write(
            it.access, self._node.keys, call.key, call.scope, "consensus" if is_decided else call.policy
        )
        result = await self._node.keys.write(call)
        if isinstance(result, calls.Written):
            result.result = as_written(it.access, result.result, call.value)
        return to_json(as_written(it.access, result, call.value) if isinstance(result, StateEntry) else result)

    async def _change(self, kind: type[msgspec.Struct], policy: str | None, it: ClientCall) -> Any:
        call = decode_call(it.request, kind)
        await require_write(it.access, self._node.keys, call.key, call.scope, policy)
        return await it.unfiltered()

    async def _take(self, it: ClientCall) -> Any:
        key = decode_call(it.request, calls.TakeCall).key
        if it.access.decide("write", key).is_allowed:
            it.access.require("read", key)  # a timeout names the holder, from the key's value
        return await self._poll(it, "write", key)

    async def _list(self, it: ClientCall) -> Payload:
        call = decode_call(it.request, calls.ListCall)
        return to_json(await client_views.entries(self._node, call, partial(may_list, it.access)))

    async def _watch(self, it: ClientCall) -> Any:
        call = decode_call(it.request, calls.WatchCall)
        if not call.is_prefix:
            return await self._poll(it, "read", call.key)
        while (answer := await self._watch_prefix(it.access, call)) is None:
            pass
        return to_json(answer)

    async def _watch_prefix(self, access: Access, call: calls.WatchCall) -> calls.WatchAnswer | None:
        """Run one long poll. Return None if the caller's view has changed meanwhile.

        After a change of its view, a watch lists again, unless `PrefixView.require` refuses it.
        """
        watchers, view = self._node.keys.watchers, PrefixView.of(access, call.key)
        life, _, before = call.life.partition(VIEW)
        if not before and life == watchers.life:  # it had a built-in role
            before = PrefixView((call.key,)).encode()
        now = view.encode()
        has_changed = before not in ("", now)
        call = structs.replace(call, life="" if has_changed and life == watchers.life else life)
        with self._as_long_as(lambda: PrefixView.of(access, call.key) == view) as scope:
            answer = await watchers.for_client(call, partial(may_list, access))
        if scope.cancel_called:
            return None
        if has_changed:  # only now has the node caught up with the keys that the watch saw elsewhere
            proven = self._node.role_history.view(access.identity, call.key, before)
            former = proven or PrefixView.decode(before)
            former.require(access, self._node.keys, call.key, call.scope, is_proven=proven is not None)
            answer.is_unrelated = True  # its ranks would hold back the removal of a hidden key, or its return
        if not access.has_role("viewer"):
            answer.life += VIEW + now
        return answer

    # services

    async def _events(self, it: ClientCall) -> Payload:
        call = decode_call(it.request, calls.EventsCall)
        return to_json(await client_views.events(self._node, call, partial(may_see_entry, it.access)))

    async def _discover(self, it: ClientCall) -> Payload:
        call = decode_call(it.request, calls.DiscoverCall)
        visible = Visible(self._node, it.access)
        return to_json(await visible.discover(call.service, near=call.near, limit=min(call.limit, 100)))

    async def _catalog(self, it: ClientCall) -> Payload:
        async def catalog(call: CatalogCall) -> object:
            return await Visible(self._node, it.access).catalog(**structs.asdict(call))

        return await self._node.fetcher.in_parts(catalog)(decode_call(it.request, CatalogCall))

    async def _clusters(self, it: ClientCall) -> Any:
        call = decode_call(it.request, calls.ClustersCall)
        await self._node.registrations.authorize(it.access, call)
        if call.verb == "register" and call.cluster is not None:
            call = structs.replace(call, cluster=structs.replace(call.cluster, registrant=registrant_of(it.access)))
        result = await it.handler(structs.replace(it.request, payload=to_json(call)))
        if call.verb in AUDITED_VERBS and not (isinstance(result, dict) and "late" in result):
            new = call.cluster if call.verb in ("register", "lend", "return") else None
            name, services = (new.id, tuple(new.services)) if new is not None else (call.id, ())
            self._node.audit(ServingChanged(it.access.actor, call.verb, name, services))
        return result

    # queues

    async def _queues(self, it: ClientCall) -> Any:
        try:
            call = jobs.calls.decode(it.request.payload)
        except (*DECODE_ERRORS, TypeError) as error:
            raise InvalidInputError(f"{it.request.service}: expected a call about queues: {error}") from None
        match call:
            case jobs.Take():
                return await self._poll(it, "dequeue", call.queue)
            case jobs.Put():
                it.access.require("enqueue", call.queue)
            case jobs.Settle():
                it.access.require("dequeue", call.queue)
            case jobs.Bind():
                it.access.require("dequeue", call.queue)
                if not call.removes:
                    it.access.require("join", call.pattern)
            case jobs.Look():
                seen = cast(jobs.Seen, jobs.answers.decode(await it.unfiltered())).queues
                return jobs.encode(jobs.Seen(tuple(each for each in seen if it.access.may("inspect", each.name))))
            case jobs.Withdraw():  # only the worker knows the random id of its `Take`
                pass
            case _:
                it.access.require_role("operator", f"calling {it.request.service}")
        return await it.unfiltered()
