"""Internal RPC services, which every node serves to other nodes and to clients under the prefix `mpreg.`."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
from msgspec import structs

from mpreg_client.wire import services as calls
from mpreg_client.wire.catalog import CatalogCall, PartCall
from mpreg_client.wire.services import ClustersCall, DiscoverCall, ProposeCall, to_json
from mpreg_client.wire.windows import LateWriteError
from mpreg_core.api.messages import Handler, Json, Request
from mpreg_core.errors import InvalidInputError, NoQuorumError
from mpreg_node.api import client_views
from mpreg_node.api.catalog.instance_fetch import GatherCall, NodeLocation
from mpreg_node.api.rpc import answering, decode_call
from mpreg_node.api.running_node import RunningNode
from mpreg_node.api.state.linearizable import StateCall
from mpreg_node.api.state.watch_catchup import VERSIONS_SERVICE, VersionsCall
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.state.scopes import STATE_SERVICE
from mpreg_node.kernel.state import NodeState


def handlers(node: RunningNode, core: NodeCore) -> dict[str, Handler]:
    """The internal services of a node by name."""

    async def echo(request: Request) -> Any:
        return request.payload

    async def propose(request: Request) -> Json:
        call = decode_call(request, ProposeCall)
        try:
            return to_json(await node.propose(call.key, call.value, scope=call.scope, timeout=call.timeout))
        except NoQuorumError as error:
            if error.decision is None:
                raise
            return to_json(error.decision)

    async def state(request: Request) -> Json:
        call = decode_call(request, StateCall)
        if call.verb not in ("put", "take", "get", "delete", "renew"):
            raise InvalidInputError(f"expected put, take, get, delete or renew, got {call.verb!r:.40}")
        return to_json(await node.keys.decided.act(call, request.caller))

    async def location(request: Request) -> Json:
        settings = core.state.settings
        return to_json(NodeLocation(settings.region, settings.address.host))

    async def discover(request: Request) -> Json:
        call = decode_call(request, DiscoverCall)
        return to_json(await node.discover(call.service, near=call.near, limit=min(call.limit, 100)))

    async def clusters(request: Request) -> Json:
        call, caller = decode_call(request, ClustersCall), core.state.member(request.caller)
        passed = len(request.path) > 1 and (caller is None or caller.tier != "cluster")
        after = 0
        if call.window is not msgspec.UNSET:
            try:
                after = node.registrations.admit(call.cluster.id if call.cluster else call.id, call.window)
            except LateWriteError as late:
                return to_json(calls.Late(late.stamp))
        if call.verb in ("register", "lend", "return") and call.cluster is not None:
            return to_json(await node.registrations.register(call.cluster, call.verb, after, call.version or None))
        if call.verb in ("heartbeat", "maintenance", "set_tags"):
            return to_json(await node.registrations.update(call, passed=passed))
        if call.verb == "admit" and call.cluster is not None:
            return to_json(node.registrations.admission(call.cluster))
        if call.verb == "deregister":
            await node.registrations.deregister(call.id, passed=passed, after=after)
            return None
        if call.verb == "tombstone" and not request.client:
            await node.registrations.add_tombstone(call.id, call.version or 0)
            return None
        verbs = "register, lend, return, heartbeat, maintenance, set_tags, admit or deregister"
        raise InvalidInputError(f"expected {verbs}, got {call.verb!r:.40}")

    return {
        calls.ECHO: echo,
        calls.PROPOSE: propose,
        calls.DISCOVER: discover,
        calls.CLUSTERS: clusters,
        calls.CATALOG_LOCATION: location,
        STATE_SERVICE: state,
        VERSIONS_SERVICE: answering(VersionsCall, node.keys.catch_ups.answer),
        **for_clients(node, core.state),
        **for_catalog(node),
    }


def for_catalog(node: RunningNode) -> dict[str, Handler]:
    """Return the catalog's services. They respond with bytes, in parts."""
    in_parts = node.fetcher.in_parts

    async def hubs(_: GatherCall) -> object:
        return node.hubs()

    def handler(kind: type[msgspec.Struct], answer: Callable[[Any], Awaitable[bytes]]) -> Handler:
        async def handle(request: Request) -> bytes:
            return await answer(decode_call(request, kind))

        return handle

    return {
        calls.CATALOG: handler(CatalogCall, in_parts(lambda call: node.catalog(**structs.asdict(call)))),
        calls.CATALOG_GATHER: handler(GatherCall, in_parts(node.fetcher.gather)),
        calls.CATALOG_HUBS: handler(GatherCall, in_parts(hubs)),
        calls.CATALOG_PART: handler(PartCall, node.fetcher.part),
    }


def for_clients(node: RunningNode, state: NodeState) -> dict[str, Handler]:
    """Return the services that only clients call."""
    keys = node.keys

    async def listed(call: calls.ListCall) -> object:
        return await client_views.entries(node, call)

    async def members(call: calls.MembersCall) -> object:
        return client_views.members(state, call)

    return {
        calls.GET: _method(calls.GetCall, keys.find),
        calls.PUT: answering(calls.PutCall, keys.write),
        calls.TAKE: answering(calls.TakeCall, keys.write),
        calls.DELETE: answering(calls.DeleteCall, keys.write),
        calls.RENEW: _method(calls.RenewCall, keys.renew),
        calls.WATCH: answering(calls.WatchCall, keys.watchers.for_client),
        calls.LIST: answering(calls.ListCall, listed),
        calls.MEMBERS: answering(calls.MembersCall, members),
        calls.EVENTS: answering(calls.EventsCall, lambda call: client_views.events(node, call)),
    }


def _method(kind: type[msgspec.Struct], method: Callable[..., Awaitable[object]]) -> Handler:
    """A service whose call has the arguments of a method."""
    return answering(kind, lambda call: method(**structs.asdict(call)))
