"""Requests to services, and messages to subscribers."""

import time
from collections.abc import Sequence
from typing import Any

from msgspec import json, structs, to_builtins

from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY, AnyCall, Rule, needs, shows
from mpreg_admin_http.asgi.sse import EventStream, Sink, frame
from mpreg_admin_http.messages import NamesQuery, Nothing
from mpreg_admin_http.metrics.traffic import TrafficAnswer
from mpreg_admin_http.routes.payloads import (
    MessageAnswer,
    PublishBody,
    ReplyAnswer,
    RequestBody,
    SubscribeQuery,
    TracesAnswer,
    TracesQuery,
    headers_in,
    message_response,
    payload_in,
    reply_response,
)
from mpreg_client.federation import LOCKS
from mpreg_core import Json, TraceView
from mpreg_node.api.access.granted_subscription import GrantedSubscription


async def request(call: Call[Nothing, RequestBody]) -> ReplyAnswer:
    call.begin_work()
    return reply_response(await call.node.request(call.body.service, payload_in(call.body), **_options(call)))


async def trace(call: Call[Nothing, RequestBody]) -> TraceView:
    call.begin_work()
    options = _options(call)
    del options["trace"]  # it begins a trace of its own
    return await call.node.trace(call.body.service, payload_in(call.body), **options)


def _options(call: Call[Nothing, RequestBody]) -> dict[str, Any]:
    body = call.body
    headers = headers_in(call.headers, body.headers)
    return {
        "target": body.target,
        "timeout": body.timeout,
        "idempotent": body.idempotent,
        "hedge": body.hedge,
        "trace": headers.pop("traceparent", ""),
        "headers": headers or None,
        "tags": body.tags,
        "key": body.key,
        "priority": body.priority,
        "wait_for_ready": body.wait_for_ready,
        "identity": call.access.principal,
    }


async def _check_call(call: AnyCall) -> None:
    call.access.require("call", call.body.service)
    if call.body.priority > 0:
        call.access.require("prioritize", call.body.service)


async def traces(call: Call[TracesQuery, Nothing]) -> TracesAnswer:
    wanted = call.query.service  # or the id of a trace
    shown = []
    for each in (it for it in call.node.traces() if wanted in (None, it.service, it.trace_id or None)):
        if call.access.may("serve", each.service):
            shown.append(each)
        elif call.access.may("call", each.service):  # the handler's error may be about another caller's payload
            shown.append(structs.replace(each, message=""))
    return TracesAnswer(shown)


async def publish(call: Call[Nothing, PublishBody]) -> MessageAnswer:
    body = call.body
    message = await call.node.publish(
        body.topic,
        payload_in(body),
        at_least_once=body.at_least_once,
        allow_no_receivers=body.allow_no_receivers,
        headers=headers_in(call.headers, body.headers) or None,
        identity=call.access.principal,
    )
    return message_response(message)


async def subscribe(call: Call[SubscribeQuery, Nothing]) -> EventStream:
    access, query = call.access, call.query
    granted = GrantedSubscription(call.node, access, query.pattern)

    async def source(sink: Sink) -> None:
        is_whole = query.queue or access.has_role("viewer")
        async with call.node.subscribe(query.pattern, queue=query.queue) if is_whole else granted.open() as messages:
            await sink.open()
            async for message in messages:
                # A message of a queue group goes to no other member, so it is delivered until the stream is refused.
                if query.queue or access.has_role("viewer") or access.may("subscribe", message.topic):
                    await sink.write(frame(json.encode(message_response(message))))
                else:  # the grant may be back before the next periodic check
                    await call.authorize_again(granted.refresh)

    return call.stream(source, granted.refresh)


async def _check_subscribe(call: AnyCall) -> None:
    call.access.require("join" if call.query.queue else "subscribe", call.query.pattern)


async def queues(call: Call[NamesQuery, Nothing]) -> dict[str, Json]:
    found = await call.node.feature("queues").all()
    return _page("queues", [it for it in found if call.access.may("inspect", it.name)], call.query)


async def locks(call: Call[NamesQuery, Nothing]) -> dict[str, Json]:
    found = await call.node.feature("locks").all()
    return _page("locks", [it for it in found if call.access.may("read", LOCKS + it.name)], call.query)


def _page(field: str, found: Sequence[Any], query: NamesQuery) -> dict[str, Json]:
    """Filter and page items by their `name`. Items of the same name share a page."""
    items = [
        each for each in found if each.name.startswith(query.prefix) and (not query.after or each.name > query.after)
    ]
    if query.limit is None:
        return {field: to_builtins(items)}
    items.sort(key=lambda each: each.name)
    last = items[query.limit - 1].name if len(items) > query.limit else None
    page = [each for each in items if last is None or each.name <= last]
    return {field: to_builtins(page), "next": last if len(page) < len(items) else None}


async def traffic(call: Call[Nothing, Nothing]) -> TrafficAnswer:
    return call.backend.traffic.report(time.time())


_CALL = Rule("`call` for the service, and `prioritize` for a `priority` above 0", _check_call)
_TRACES = shows("the services with `call` or `serve`, and `message` only with `serve`")
_PUBLISH = needs("publish", "the topic", lambda call: call.body.topic)
_SUBSCRIBE = Rule("it shows only the topics with `subscribe`; `queue` needs it for the whole pattern", _check_subscribe)

ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/api/traffic", role="viewer", handler=traffic, query=Nothing, body=Nothing,
        response=TrafficAnswer, summary="Rate and latency of the requests from this node, for the last hour.",
        rule=BUILT_IN_ONLY,
    ),
    Route(
        method="POST", path="/api/requests", role="operator", handler=request, query=Nothing, body=RequestBody,
        response=ReplyAnswer, summary="Sends a request to the best instance of a service.", rule=_CALL,
    ),
    Route(
        method="POST", path="/api/traces", role="operator", handler=trace, query=Nothing, body=RequestBody,
        response=TraceView, summary="Sends a request, and reports the time spent at each hop.", rule=_CALL,
    ),
    Route(
        method="GET", path="/api/traces", role="operator", handler=traces, query=TracesQuery, body=Nothing,
        response=TracesAnswer, summary="The latest slow and failed requests that began at this node, the newest first.",
        rule=_TRACES,
    ),
    Route(
        method="POST", path="/api/messages", role="operator", handler=publish, query=Nothing, body=PublishBody,
        response=MessageAnswer, summary="Publishes a message.", rule=_PUBLISH,
    ),
    Route(
        method="GET", path="/api/messages/stream", role="viewer", handler=subscribe, query=SubscribeQuery,
        body=Nothing, response=str, stream=True, summary="The messages whose topic matches `pattern`, from now on.",
        rule=_SUBSCRIBE,
    ),
    Route(
        method="GET", path="/api/queues", role="viewer", handler=queues, query=NamesQuery, body=Nothing,
        response=dict[str, Json], summary="The queues with jobs, bindings or waiting workers. Needs `mpreg-queues`.",
        rule=shows("the queues with `enqueue` or `dequeue`"),
    ),
    Route(
        method="GET", path="/api/locks", role="viewer", handler=locks, query=NamesQuery, body=Nothing,
        response=dict[str, Json], summary="The holders and waiters of locks. It needs the plugin `locks`.",
        rule=shows("the names with `lock`"),
    ),
)  # fmt: skip
