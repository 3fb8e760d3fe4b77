"""`Client`: connects to the nearest healthy hub, and restores services and subscriptions after a reconnect.

A request that certainly did not run, or that is idempotent, is retried at the next hub until its timeout. Any other
request fails when the connection breaks, because it may have taken effect.
"""

import inspect
import os
import sys
import time
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from math import inf
from ssl import SSLContext
from typing import Any, Never, get_args
from weakref import WeakSet

import anyio
import msgspec
from msgspec import structs

from mpreg_client.calls.handlers import adapt
from mpreg_client.calls.requests import run_request
from mpreg_client.catalog.registrations import ClientRegistrations
from mpreg_client.connection.environment import default_hubs, default_name, default_tls, default_token
from mpreg_client.connection.hub_connection import HubConnection
from mpreg_client.connection.hub_selection import HubSelector
from mpreg_client.connection.link import Link
from mpreg_client.connection.service_table import ServiceTable
from mpreg_client.connection.shortcut_links import ClientFlow, ClientUpstream
from mpreg_client.federation import Federation
from mpreg_client.flow_control.outgoing_writes import ClientWrites
from mpreg_client.keys.hub_keys import ANSWER_S, HubKeys
from mpreg_client.keys.watch import WAIT_S, Events
from mpreg_client.keys.write_order import IN_DOUBT_MS, WriteOrder, raise_if_late
from mpreg_client.messages.slow_consumer import report_drops
from mpreg_client.messages.subscriptions import GroupReader, Subscriptions
from mpreg_client.middleware.consumers import receiving
from mpreg_client.runtime.awaiters import self_test
from mpreg_client.runtime.background import run_shielded, spawn_detached
from mpreg_client.runtime.call_path import CallPath, Opening
from mpreg_client.runtime.hub_hedge import hub_hedge
from mpreg_client.runtime.nesting import running_call
from mpreg_client.runtime.teardown import Teardown
from mpreg_client.runtime.traces import current_trace
from mpreg_client.streams.producer import Producer
from mpreg_client.values.marks import MARK, keep_marks
from mpreg_client.values.typed import check_type
from mpreg_client.wire import services as calls
from mpreg_client.wire.arguments import (
    check_choice,
    check_pattern,
    check_texts,
    check_timeout,
    check_wait_for_ready,
    explains_wrong_calls,
    request_payload,
)
from mpreg_client.wire.catalog import SERVICES_LISTED, CatalogCall, fetch
from mpreg_client.wire.frames import (
    Answer,
    CancelRequest,
    ClientRequest,
    Done,
    Offer,
    Publish,
    RequestEnvelope,
    Subscribe,
)
from mpreg_client.wire.instance_checks import check_instance, place
from mpreg_client.wire.load import Load
from mpreg_client.wire.outcomes import (
    NO_ANSWER,
    NODE_LOST,
    NOT_SENT,
    TIME_SPENT,
    effective_code,
    error_at,
    error_in,
)
from mpreg_client.wire.payload import decode_payload, encode_payload
from mpreg_client.wire.reasons import Reason, reason_of
from mpreg_client.wire.retries import Failure, Retry, decide_retry
from mpreg_client.wire.selectors import selector_of, tags_of
from mpreg_core.api.affinity import Affinity, with_affinity
from mpreg_core.api.catalog import Catalog, InstanceStatus
from mpreg_core.api.clusters import Candidate, Cluster, Coordinates
from mpreg_core.api.headers import decode_headers, encode_headers
from mpreg_core.api.members import MemberSeen
from mpreg_core.api.messages import AnyHandler, Handler, Json, Message, Payload, Reply, TypeForm, Value, typed_request
from mpreg_core.api.state import (
    ANYTHING,
    DEFAULT_SCOPE,
    Consistency,
    Decision,
    Scope,
    ended,
)
from mpreg_core.errors import (
    ConfigError,
    HandlerError,
    InvalidInputError,
    MpregError,
    NotFoundError,
    PayloadTooLargeError,
    ServiceError,
    UnavailableError,
    did_you_mean,
)
from mpreg_core.limits import MESSAGE_BYTES_MAX, NAME_CHARACTERS_MAX, REQUEST_TIMEOUT_S_MAX, STREAMS_OPEN_MAX
from mpreg_core.names import INTERNAL, PARTS
from mpreg_core.units import NS_PER_MS

GIVE_BACK_S = 1.0
"""Time in which a closing client tries to return its prefetched jobs."""

SPARE_S = 0.25
"""The client waits this much longer than its hub, so that a timeout is reported by the hub, which knows more."""

CALL_SPARE_S = 1.0
"""Like `SPARE_S`, for a call of an internal service."""

_LOST = (Reason.HUB_LOST, Reason.INSTANCE_LOST)
_CHOICES = {"scope": get_args(Scope), "consistency": get_args(Consistency)}


@explains_wrong_calls
class Client(Federation):
    """A connection to a federation, as an async context manager for asyncio or trio.

    The client uses the nearest healthy hub. If that hub fails, it reconnects to another one, and restores its services
    and subscriptions. It belongs to the event loop that enters it: a call from another raises `InvalidInputError`.

    :param hubs: the addresses of hubs, as `host:routing_port`. Without any, the client reads `MPREG_HUBS`. Then the
        default `token` is `MPREG_TOKEN` or the file `MPREG_TOKEN_FILE`, and the default `tls` comes from
        `MPREG_CA_FILE`, `MPREG_CERT_FILE`, `MPREG_KEY_FILE` and `MPREG_CRL_FILE`.
    :param name: the name that others see as `Request.client` and `Reply.instance`: 1 to 63 letters, digits, `.`, `_`
        and `-`. It must not be the id of a node. The default is the host, the process id and a random suffix.
    :param federation: if given, the client refuses hubs of other federations.
    :param token: a bearer token, or a function that returns one. The function is called at each connect.
    :param tls: the context for hubs that use TLS, from `tls_context`. With a client certificate, no token is needed.
    :param connect_timeout: seconds to wait for the first connection. Later, each call waits for a hub until its own
        timeout.
    :param drain_timeout: seconds to wait for running handlers when the context ends. The client does not wait if an
        exception or a cancellation ends it.
    :raises ConfigError: an address or an option is invalid.
    :raises UnavailableError: on entering, if no hub responds.
    :raises UnauthenticatedError: on entering, if the hubs refuse the token.
    :raises WrongFederationError: on entering, if the hubs belong to another federation.
    :raises WrongVersionError: on entering, if each hub that responds is too old.

    Example::

        async with Client("hub-1:8084", "hub-2:8084", name="shop-1") as client:
            reply = await client.request("billing.total", {"items": [1, 2]})
    """

    def __init__(
        self,
        *hubs: str,
        name: str = "",
        federation: str = "",
        token: str | Callable[[], str] = "",
        tls: SSLContext | None = None,
        connect_timeout: float = 5.0,
        drain_timeout: float = 30.0,
        **unknown: Never,
    ) -> None:
        for option in unknown:
            known = list(inspect.signature(Client).parameters)[1:-1]
            hint = did_you_mean(option, [*known, "timeout"]).replace("'timeout'", "'connect_timeout'")
            hint = hint or f": it takes {', '.join(known)}"
            raise ConfigError(f"a client has no option {option!r}{hint}")
        for option, seconds in (("connect_timeout", connect_timeout), ("drain_timeout", drain_timeout)):
            if not isinstance(seconds, int | float | None):
                raise ConfigError(f"expected a number of seconds, got {seconds!r:.80}", where=option)
        if not hubs:
            hubs, token, tls = default_hubs(), token or default_token(), tls or default_tls()
        self._given_name = name
        get_token = token if callable(token) else lambda: token
        self._make_selector = partial(HubSelector, hubs, federation=federation, token=get_token, tls=tls)
        self._connect_timeout = connect_timeout
        self._drain_timeout = drain_timeout
        self._begin()
        _all.add(self)

    def _begin(self) -> None:
        """Initialise the state that belongs to one process."""
        self.name = self._given_name or default_name()
        self._selector = self._make_selector(self.name)
        self._serving = ServiceTable()
        for cached in ("_loops", "_queue_channel", "_handlers"):
            self.__dict__.pop(cached, None)
        self._subscriptions = Subscriptions(self._loops)
        self._registered = ClientRegistrations()
        self._entered: HubConnection | None = None  # it knows the event loop
        self._order = WriteOrder(lambda: self._attached.clock.now_ms())
        self._outgoing = ClientWrites(self.name, self._check_loop)
        self._exit = Teardown()

    @property
    def hub(self) -> str | None:
        """The id of the connected hub, or None while the client is disconnected.

        Example::

            print("connected to", client.hub)
        """
        link = self._entered.link if self._entered is not None else None
        return link.hub if link is not None else None

    @property
    def _default_scope(self) -> Scope:
        return self._attached.default_scope

    def _drain_timeout_s(self) -> float:
        return inf if self._drain_timeout is None else self._drain_timeout

    def _refusal(self) -> MpregError | None:
        return self._selector.refusal

    @property
    def _attached(self) -> HubConnection:
        if self._entered is None:
            raise _not_connected()
        return self._entered

    def _check_loop(self) -> None:
        if self._entered is not None:
            self._entered.own_loop.check()

    async def __aenter__(self) -> Client:
        if self._entered is not None:
            raise InvalidInputError("the client is connected already: use it, or make another one")
        try:
            error = await self._enter()
        except BaseException:  # cancelled
            await self._exit.__aexit__(*sys.exc_info())
            raise
        if error is not None:
            await self._exit.__aexit__(None, None, None)
            raise error
        return self

    async def _enter(self) -> MpregError | None:
        self._exit.callback(self._end)
        self._handlers.reopen()
        self.__dict__.pop("_releases", None)  # those of an earlier connection are closed
        tasks = await self._exit.enter_async_context(anyio.create_task_group())
        connected = anyio.CancelScope(shield=True)
        self._exit.callback(connected.cancel)
        self._entered = HubConnection(self._selector, self._connect_timeout, self._serving, self._subscriptions)
        tasks.start_soon(self._run, self._entered, connected)
        self._exit.push_async_exit(self._finish)
        with anyio.move_on_after(self._connect_timeout):
            await self._entered.settled.wait()
        return self._selector.why(self._connect_timeout) if self._entered.link is None else None

    async def _run(self, attached: HubConnection, connected: anyio.CancelScope) -> None:
        """The client's own tasks. They outlive a cancelled body, which needs the connection to free what it holds."""
        with connected:
            async with anyio.create_task_group() as tasks:
                self_test(tasks)
                tasks.start_soon(attached.pending.run)
                tasks.start_soon(attached.run)
                tasks.start_soon(attached.shortcuts.run)
                tasks.start_soon(self._registered.run, self, lambda: attached.link)
                tasks.start_soon(report_drops, self._subscriptions.drops, self.request)

    def _end(self) -> None:
        if self._entered is not None:
            for waiting in self._entered.pending.of(None):
                waiting.end(_not_connected())
            self._entered = None

    async def _finish(self, kind: type[BaseException] | None, error: object, trace: object) -> None:
        if self._entered is not None and "_queue_channel" in self.__dict__:  # the client has used queues
            await run_shielded(self._give_jobs_back)
        try:
            if kind is None and self._entered is not None:
                await self._entered.finish(self._drain_timeout)
        finally:
            try:
                await self._handlers.close()
            finally:
                await run_shielded(partial(self._releases.close, is_connected=self.hub is not None))

    async def _give_jobs_back(self) -> None:
        with anyio.move_on_after(GIVE_BACK_S, shield=True):
            await self._queue_channel.close()

    async def __aexit__(self, *error: Any) -> bool | None:
        return await self._exit.__aexit__(*error)

    # what it is for

    @typed_request
    async def request(
        self,
        service: str,
        payload: Payload,
        *,
        reply: Any = None,
        target: str | None = None,
        timeout: float = 5.0,
        idempotent: bool = False,
        hedge: float | None = None,
        trace: str = "",
        inherit_deadline: bool = True,
        tags: Mapping[str, str] | None = None,
        key: str | None = None,
        headers: Mapping[str, str] | None = None,
        priority: int | None = None,
        wait_for_ready: bool = False,
        affinity: Affinity | None = None,
    ) -> Any:
        """Send a request to the nearest healthy instance of a service, and wait for the reply.

        Cancelling the call cancels an async handler. A synchronous one runs on, and can read `Request.is_caller_gone`.
        If an error is `definite`, no handler ran.

        :param service: the name of the service.
        :param payload: bytes, a JSON value, a dataclass, a msgspec Struct or a pydantic model, up to 512 KiB.
        :param reply: a type. If given, the call returns the reply's payload as this type.
        :param target: the id of a node or an instance that must serve the request.
        :param timeout: the deadline for all attempts, in seconds, up to 300.
        :param idempotent: the handler may run twice, so the request is retried after a failure with an unknown outcome.
        :param hedge: after so many seconds without a reply, also send the request to a second instance. Needs
            `idempotent`.
        :param trace: a W3C `traceparent`. The default is that of the current OpenTelemetry span.
        :param inherit_deadline: in a handler or a task that it awaits, shorten `timeout` to the time that it has left.
        :param tags: only an instance with all these tags serves the request, in whichever region it is.
        :param key: requests with the same key reach the same instance of the nearest locality, while that has room.
        :param headers: text for the handler, beside the payload: up to 64 names and 8 KiB.
        :param priority: from -10 to 10. Under overload, a lower one waits longer and is refused first. The default is
            0, or in a handler that of its request. Above 0, a role needs the grant `prioritize`.
        :param wait_for_ready: if there is no healthy instance, wait for one until the deadline.
        :param affinity: `affinity_of(prompt)`, by which the balancer `prefix` finds the instance that has cached it.
        :returns: a `Reply`, or a value of the type `reply`.
        :raises NoRouteError: there is no healthy instance, or the route broke.
        :raises RequestTimeoutError: no reply arrived before the deadline.
        :raises OverloadedError: a node or the instance is at its limit. Retry after `retry_after_s`.
        :raises HandlerError: the handler raised an exception. An `MpregError` of a handler keeps its code, and a
            `ServiceError` its class and fields.
        :raises ReplyTypeError: the reply is not of the type `reply`.
        :raises PayloadTooLargeError: the payload is too large; use `request_body`.
        :raises WrongVersionError: the plugin that calls a registered instance cannot pass the `headers` on.

        Example::

            reply = await client.request("billing.total", {"items": [1, 2]}, timeout=2.0)
            assert reply.payload == 3
            assert await client.request("billing.total", {"items": [4]}, reply=int, idempotent=True) == 4
        """
        encoded = request_payload(service, payload, target, timeout, hedge, idempotent=idempotent)
        if affinity is not None:
            headers = with_affinity(headers, affinity)
        it = Opening(
            service, payload, timeout, 0, target, idempotent, tags, key, headers, trace, priority, wait_for_ready, hedge
        )
        return await run_request(self._middleware, partial(self._send, encoded), it, reply, inherit_deadline)

    async def _open_call(self, it: Opening, path: CallPath) -> Reply:
        """Send the request of a call with parts. `OutgoingCall` does what `run_request` does around that."""
        encoded = request_payload(it.service, it.payload, it.target, it.timeout_s, None, idempotent=it.idempotent)
        return await self._send(encoded, it, path)

    async def _send(self, encoded: bytes, it: Opening, path: CallPath | None = None) -> Reply:
        """Send a request to the client's own hub, or over a shortcut."""
        service, trace = it.service, it.trace
        block = b"" if it.headers is None else encode_headers(it.headers)
        begun_ns, attached = time.monotonic_ns(), self._entered or self._attached
        attached.own_loop.check()
        if not trace:
            trace = current_trace() if path is None else ""
        elif type(trace) is not str or len(trace) > NAME_CHARACTERS_MAX:
            check_texts(trace=trace)
        envelope = RequestEnvelope(encoded, round(it.timeout_s * 1000) or 1, "", trace, None, block, it.credit)
        request = ClientRequest.of(
            attached.pending.new_number(), service, envelope, idempotent=it.idempotent, target=it.target
        )
        if it.hedge_s or it.tags is not None or it.key is not None:
            hedge_ms, selector = round((it.hedge_s or 0) * 1000), selector_of(it.tags, it.key, it.target)
            request = structs.replace(request, hedge_ms=hedge_ms, selector=selector)
        if it.priority is not None or it.wait_for_ready is not False:
            request = _scheduled(request, it.priority or 0, it.is_inherited or it.priority is None, it.wait_for_ready)
        flow = attached.shortcuts.flows.get(service)
        if flow and _may_cut_short(request) and (upstream := attached.shortcuts.pick(service, flow, begun_ns)):
            request = structs.replace(request, scope=upstream.scope)
            answer = await self._by_shortcut(request, flow, upstream, begun_ns, path)
        elif self._selector.has_choice and (hedge := hub_hedge.get()) and attached.link is not None:
            send = partial(self._outcome, timeout_s=it.timeout_s + SPARE_S, again=it.idempotent)
            answer = await attached.other_hubs.hedged(request, it.timeout_s, hedge, attached.link, send)
        else:
            answer = await self._outcome(request, it.timeout_s + SPARE_S, again=it.idempotent, path=path)
        if len(answer.path) > 1 and service not in attached.shortcuts.flows and _may_cut_short(request):
            attached.shortcuts.on_forwarded(service)
        took_s = (time.monotonic_ns() - begun_ns) // 1000 / 1_000_000
        came = Reply(decode_payload(answer.payload), answer.where, answer.path, took_s, answer.instance)
        if answer.headers:
            came = structs.replace(came, headers=decode_headers(answer.headers))
        if MARK in answer.payload:
            keep_marks(came, answer.payload)
        return came

    async def _by_shortcut(
        self,
        request: ClientRequest,
        flow: ClientFlow,
        upstream: ClientUpstream,
        begun_ns: int,
        path: CallPath | None = None,
    ) -> Answer:
        """Send a request over a shortcut. If that fails and a retry is safe, the client's own hub routes it.

        After a handler's error, another upstream is preferred. If no other handler runs, that error is raised.
        """
        upstreams = flow.upstreams
        errors: list[Answer] = []
        upstream.acquire(len(request.payload))
        if path is not None:
            path.on_accepted = upstream.on_accepted
        try:
            timeout_s = request.budget_ms / 1000 + SPARE_S
            answer: Answer = await self._outcome(
                request, timeout_s, again=request.idempotent, link=upstream.path.link, errors=errors, path=path
            )
        except MpregError as error:
            failure = error
        else:
            now_ns = time.monotonic_ns()
            answered_ns = now_ns if path is None else path.first_item_ns or path.accepted_ns or now_ns
            flow.on_success(upstream, now_ns, answered_ns - begun_ns, len(answer.payload))
            return answer
        finally:
            upstream.release(path is not None and path.accepted_ns > 0)
        status = failure.status if isinstance(failure, HandlerError) else 0
        code = effective_code(failure.code, status, is_declared=isinstance(failure, ServiceError))
        now_ns, delivered = time.monotonic_ns(), not failure.definite
        flow.on_error(upstream, now_ns, code, delivered=delivered)
        left_ms = request.budget_ms - (now_ns - begun_ns) // NS_PER_MS
        attempt = Failure(
            code=code,
            delivered=delivered,
            idempotent=request.idempotent,
            is_of_route=code == NODE_LOST.code or reason_of(failure.message) in _LOST,
            is_last=left_ms <= 0 or (path is not None and not path.may_move(failure)),
            was_retried=request.is_retry or any(it.was_retried for it in errors),
            is_shortcut=True,
            tree_has_others=flow.has_others,
        )
        if decide_retry(attempt) is not Retry.REROUTE:
            raise failure
        if path is not None:
            path.detach()
        request = structs.replace(request, number=self._attached.pending.new_number(), budget_ms=left_ms, scope=None)
        others = [it for it in upstreams if it is not upstream and it.path.state == "up" and it.path.link is not None]
        if is_of_handler := delivered and not attempt.is_of_route:
            request = structs.replace(request, is_retry=True, failed_at=errors[0].where if errors else "")
        try:
            if others and is_of_handler:
                other = min(others, key=lambda it: (it.score, it.active))
                return await self._by_shortcut(structs.replace(request, scope=other.scope), flow, other, now_ns, path)
            second: Answer = await self._outcome(request, left_ms / 1000 + SPARE_S, again=request.idempotent, path=path)
        except MpregError as error:
            if is_of_handler and error.definite:
                raise failure from None
            error.definite = error.definite and failure.definite
            raise
        return second

    async def publish(
        self,
        topic: str,
        payload: Payload,
        *,
        at_least_once: bool = False,
        allow_no_receivers: bool = False,
        headers: Mapping[str, str] | None = None,
        timeout: float = 5.0,
    ) -> Message:
        """Publish a message to the subscribers of a topic, and return when the hub has accepted it.

        Delivery is at most once by default. With `at_least_once`, each hop stores the message, on disk if it has one,
        until the next hop has it, and the last hop until its subscribers have read it. Such a message may arrive twice,
        and out of order. A queue that is bound to the topic gets each message in this way.

        :param topic: words separated by dots, such as `orders.eu.created`.
        :param payload: as in `request`, up to 128 KiB.
        :param at_least_once: store and forward the message until its subscribers have it.
        :param allow_no_receivers: with `at_least_once`, do not raise if the topic has no subscriber.
        :param headers: as in `request`.
        :param timeout: seconds to wait for the hub's response.
        :returns: the `Message`, with its `id` and, with `at_least_once`, the number of `receivers`.
        :raises NoReceiversError: with `at_least_once`, no subscriber appeared within two seconds, or within a shorter
            `timeout`.
        :raises OverloadedError: a slow subscriber or a full queue has held the message back for all of `timeout`.
        :raises PayloadTooLargeError: the payload is too large.

        Example::

            message = await client.publish("orders.eu.created", {"id": 7})
            print(message.id)
        """
        check_texts(topic=topic)
        check_timeout(timeout)
        with self._middleware.sending("publish", topic, payload, headers) as operation:
            encoded, block = encode_payload(payload), encode_headers(operation.headers if operation else headers)
            if len(encoded) > MESSAGE_BYTES_MAX:
                raise PayloadTooLargeError(
                    f"expected a message of at most {MESSAGE_BYTES_MAX} bytes, got {len(encoded)} once encoded"
                )
            wait_ms = round(min(timeout, REQUEST_TIMEOUT_S_MAX) * 1000)
            done = await self._done(
                lambda number: Publish(number, topic, encoded, at_least_once, allow_no_receivers, wait_ms, block),
                timeout + SPARE_S,
                again=at_least_once,
            )
            message = Message(topic, payload, self.hub or "", done.id, done.receivers, None, decode_headers(block))
            if operation is not None:
                operation.result = message
            return message

    @asynccontextmanager
    async def subscribe[T = Any](
        self, pattern: str, kind: TypeForm[T] = ANYTHING, *, queue: str = "", timeout: float = 5.0
    ) -> AsyncIterator[AsyncIterator[Message[T]]]:
        """Subscribe to a topic pattern while the context is open.

        A consumer with 10,000 unread at-most-once messages loses some. At-least-once messages slow their publishers
        down instead. If a consumer reads nothing for a minute while they wait, its iterator ends with
        `OverloadedError`. Messages that are published while no hub is connected are lost, unless they are
        at-least-once.

        A member of a queue group acknowledges an at-least-once message when it fetches the next one, or leaves the
        context without an exception. Otherwise, or after a minute, the message is redelivered to another member. If
        several tasks iterate, each acknowledges its own message.

        :param pattern: a topic, in which `*` matches one word and a final `#` matches all remaining words.
        :param kind: the type of the payloads. For one of another type, the iterator raises `InvalidInputError`, and
            can go on.
        :param queue: the name of a queue group. Each message goes to one member of the group.
        :param timeout: seconds to wait for the hub's response.
        :returns: a context manager that yields an iterator of `Message`.
        :raises OverloadedError: the client or the node has too many subscriptions.

        Example::

            async with client.subscribe("orders.#") as messages:
                await client.publish("orders.eu.created", {"id": 7})
                async for message in messages:
                    assert message.payload == {"id": 7}
                    break
        """
        check_texts(pattern=pattern, queue=queue)
        if kind is not ANYTHING:
            check_type(kind)
        check_pattern(pattern)
        check_timeout(timeout)
        attached = self._attached
        attached.own_loop.check()
        feed = self._subscriptions.add(pattern, queue)
        try:
            await self._done(lambda number: Subscribe(number, pattern, queue=queue), timeout, again=True)
            reading = GroupReader(feed, partial(attached.took, queue)) if queue else None
            with receiving(reading or feed, kind, self._middleware.layers()) as messages:
                yield messages
            if reading is not None:
                reading.done()
        finally:
            if self._subscriptions.remove(pattern, queue, feed):
                attached.put(Subscribe(0, pattern, False, queue))

    async def serve(
        self,
        service: str,
        handler: AnyHandler,
        *,
        concurrency: int | None = None,
        tags: Mapping[str, str] | None = None,
        timeout: float = 5.0,
    ) -> None:
        """Register this program as an instance of a service, until `stop_serving` or until the client closes.

        The registration follows the client to another hub. Each call runs in a copy of the `contextvars` context in
        which `serve` was called. If `serve` raises or is cancelled, the service is not registered.

        :param service: the name of the service.
        :param handler: an async function that takes a `Request` and returns the reply's payload. If its parameter is
            annotated with another type, it gets the payload as that type, and a caller with a payload of another type
            gets `InvalidInputError`. It may then take the `Request` as a second parameter. To send headers, it returns
            a `Response`. With `yield`, it serves `stream`. If it raises `DeclinedError`, the request goes to another
            instance.
        :param concurrency: the most calls that run at once. Without it, the limit adapts, up to 256 streams. A
            `SharedLimit` also counts the calls of other services.
        :param tags: up to 16 names and values, such as `{"version": "2"}`, by which requests and splits select it.
        :param timeout: seconds to wait for the hub's response.
        :raises InvalidInputError: the name is invalid, the handler is not such an async function, its type cannot be
            validated, or `concurrency` is not a positive integer.

        Example::

            async def greet(request: Request) -> str:
                return f"hello, {request.payload}"

            await client.serve("greet", greet)
            assert await client.request("greet", "Ada", reply=str) == "hello, Ada"
        """
        await self._serve(service, adapt(handler), concurrency, 0, tags, timeout)

    async def _serve(
        self,
        service: str,
        given: Handler | Producer,
        concurrency: int | None,
        default: int,
        tags: Mapping[str, str] | None,
        timeout: float,
    ) -> None:
        """Without a `concurrency`, the limit adapts below the `default`, if there is one."""
        concurrency, shared = self._handlers.limits.split(concurrency)
        limit = concurrency or default or (STREAMS_OPEN_MAX if isinstance(given, Producer) else 0)
        offer = Offer(0, service, True, limit, not concurrency, tags_of(tags), (), shared.number if shared else 0)
        check_texts(service=service)
        check_timeout(timeout)
        attached = self._attached
        attached.own_loop.check()
        async with self._handlers.serving(service, given, limit, shared, is_set=bool(concurrency)) as (handler, slots):
            self._serving.add(offer, handler, slots)
            self._loops.services.add(service)
            try:
                await self._done(lambda number: structs.replace(offer, number=number), timeout, again=True)
            except BaseException:
                self._serving.withdraw(service)
                self._serving.remove(service)
                attached.put(Offer(0, service, False))  # the hub may have taken the offer
                raise

    async def stop_serving(self, service: str, *, timeout: float = 5.0) -> None:
        """Withdraw a service of this program. Requests in flight still get their replies.

        :param service: the name of the service.
        :param timeout: seconds to wait for the hub's response.

        Example::

            await client.stop_serving("greet")
        """
        check_texts(service=service)
        self._check_loop()
        self._serving.withdraw(service)
        try:
            await self._done(lambda number: Offer(number, service, False), timeout, again=False)
        finally:
            self._serving.remove(service)
            self._handlers.retire(service)

    def _report_load(self, service: str, load: Load) -> None:
        self._attached.report_load(service, load)

    # calls of the hub's internal services (`wire/services.py`); those that change nothing fail over to the next hub

    async def _ask[T = Any](
        self, service: str, call: msgspec.Struct, kind: type[T], timeout: float = 5.0, *, idempotent: bool = False
    ) -> T:
        check_timeout(timeout)
        if getattr(call, "scope", None) is DEFAULT_SCOPE:
            call.scope = self._default_scope  # type: ignore[attr-defined]
        longest = min(timeout + CALL_SPARE_S, REQUEST_TIMEOUT_S_MAX)
        reply = await self.request(service, _checked(call), timeout=longest, idempotent=idempotent)
        answer: T = msgspec.convert(reply.payload, kind)
        return answer

    @property
    def state(self) -> HubKeys:
        return HubKeys(
            self._ask, lambda: self._default_scope, self._order, lambda ms: self._attached.clock.set(ms), self._outgoing
        )

    async def propose(self, key: str, value: Value, *, scope: Scope = DEFAULT_SCOPE, timeout: float = 10.0) -> Decision:
        value = calls.to_json(value, from_program=True)
        check_timeout(timeout)
        if scope is DEFAULT_SCOPE:
            scope = self._default_scope

        async def send(left_s: float) -> Decision:
            return await self._ask(calls.PROPOSE, calls.ProposeCall(key, value, scope, left_s), Decision, left_s)

        return ended(await self._outgoing.send(str(scope), str(key), value, timeout, send))

    async def discover(self, service: str, *, near: Coordinates | None = None, limit: int = 10) -> Sequence[Candidate]:
        call = calls.DiscoverCall(service, near, limit)
        return await self._ask(calls.DISCOVER, call, list[Candidate], idempotent=True)

    async def catalog(
        self,
        name: str = "",
        *,
        tags: Sequence[str] = (),
        region: str = "",
        status: InstanceStatus | None = None,
        after: str = "",
        limit: int = SERVICES_LISTED,
    ) -> Catalog:
        async def ask(service: str, call: msgspec.Struct) -> object:
            return (
                await self.request(service, _checked(call), timeout=ANSWER_S + CALL_SPARE_S, idempotent=True)
            ).payload

        call = CatalogCall(name, (tags,) if isinstance(tags, str) else tuple(tags), region, status, after, limit)
        try:
            return await fetch(ask, calls.CATALOG, call, Catalog)
        except NotFoundError as error:
            error.definite = True
            raise

    async def register(self, cluster: Cluster) -> Cluster:
        check_instance(cluster)
        registered, call = self._registered, calls.ClustersCall("register", cluster)
        registered.in_flight.append(cluster.id)
        try:
            kept = await self._change_registration(cluster.id, call, Cluster)
        except anyio.get_cancelled_exc_class():
            if self.hub is not None:  # else no hub has received the call
                spawn_detached(partial(self._undo_register, cluster))
            raise
        finally:
            registered.in_flight.remove(cluster.id)
        registered.instances[cluster.id] = cluster
        return kept

    async def deregister(self, cluster: str) -> None:
        self._check_loop()
        self._registered.instances.pop(cluster, None)
        try:
            await self._remove(cluster)
        except anyio.get_cancelled_exc_class():
            spawn_detached(partial(self._remove_unwanted, cluster))
            raise

    async def _remove(self, instance_id: str) -> None:
        await self._change_registration(instance_id, calls.ClustersCall("deregister", id=instance_id), type(None))

    async def _change_registration[T = Any](self, instance_id: str, call: calls.ClustersCall, kind: type[T]) -> T:
        """Register or deregister, in order with this client's other calls for the id (`keys/write_order.py`)."""
        key, attached = f"{calls.CLUSTERS}/{instance_id}", self._attached

        async def send(window: calls.Window, left_s: float) -> T:
            call.window, link = window, attached.link
            try:
                answer: Any = await self._ask(
                    calls.CLUSTERS, call, ANYTHING, left_s, idempotent=call.verb == "register"
                )
            finally:
                if link is not attached.link:  # the previous hub may still get the call
                    self._order.note("pool", key, window.until, IN_DOUBT_MS)
            raise_if_late(answer)
            result: T = msgspec.convert(answer, kind)
            return result

        return await self._order.write("pool", key, ANSWER_S, send)

    async def _undo_register(self, instance: Cluster) -> None:
        """Undo a cancelled registration, unless the id belongs to another application."""
        if instance.id not in self._registered.instances:
            call = calls.ClustersCall("heartbeat", id=instance.id)
            if place(await self._ask(calls.CLUSTERS, call, Cluster, idempotent=True)) == place(instance):
                await self._remove_unwanted(instance.id)

    async def _remove_unwanted(self, instance_id: str) -> None:
        """Remove an instance after a call was cancelled, unless the program has registered it, or does so now."""
        if instance_id not in self._registered.instances and instance_id not in self._registered.in_flight:
            await self._remove(instance_id)

    async def heartbeat(
        self, cluster: str, *, load: float | None = None, status: str | None = None, check: str = "", output: str = ""
    ) -> Cluster:
        call = calls.heartbeat_call(cluster, load, status, check, output)
        try:
            return await self._ask(calls.CLUSTERS, call, Cluster, idempotent=True)
        except NotFoundError:
            if cluster not in self._registered.instances:
                raise
        await self.register(self._registered.instances[cluster])
        return await self._ask(calls.CLUSTERS, call, Cluster, idempotent=True)

    async def maintenance(self, cluster: str, reason: str | None) -> Cluster:
        return await self._ask(calls.CLUSTERS, calls.maintenance_call(cluster, reason), Cluster, idempotent=True)

    async def members(self) -> Sequence[MemberSeen]:
        """List the members of the hub's pools.

        :returns: a `MemberSeen` for each member, sorted by pool and id.

        Example::

            for member in await client.members():
                print(member.pool, member.id, member.status)
        """
        found: list[MemberSeen] = []
        call = calls.MembersCall()
        while more := await self._ask(calls.MEMBERS, call, list[MemberSeen], idempotent=True):
            found += more
            call.after = more[-1].pool, more[-1].id
        return found

    async def fetch_members(self) -> Sequence[MemberSeen]:
        return await self.members()

    @asynccontextmanager
    async def events(self) -> AsyncIterator[Events]:
        """Stream the hub's events from now on. After a failover, the events of the next hub follow.

        :returns: a context manager that yields an iterator of `Happening`. The iterator's `lost` counts the events that
            a slow consumer missed.

        Example::

            async with client.events() as events:
                await client.state.put("deploy/version", "1.4")
                async for each in events:
                    if each.event["type"] == "StateChanged":
                        break
        """
        begun = await self._happened(calls.EventsCall())
        yield Events(self._happened, calls.EventsCall(begun.last, begun.at, WAIT_S))

    async def _happened(self, call: calls.EventsCall) -> calls.EventsAnswer:
        return await self._ask(calls.EVENTS, call, calls.EventsAnswer, call.wait + ANSWER_S, idempotent=True)

    # numbered messages and their answers

    async def _done(self, make: Callable[[int], Offer | Publish | Subscribe], timeout_s: float, *, again: bool) -> Done:
        self._check_loop()
        done: Done = await self._outcome(make(self._attached.pending.new_number()), timeout_s, again=again)
        return done

    async def _outcome(
        self,
        message: ClientRequest | Offer | Publish | Subscribe,
        timeout_s: float,
        *,
        again: bool,
        link: Link | None = None,
        errors: list[Answer] | None = None,
        path: CallPath | None = None,
    ) -> Any:
        """Send a message to the client's own hub, or on another `link`. Return its `Answer` or `Done`.

        An `Answer` with an error is raised, and also added to `errors`. `path` gets the parts of a request.
        """
        attached, number = self._entered or self._attached, message.number
        pending = attached.pending
        waiting = pending.enter(number, message, timeout_s, again=again)
        if path is not None:
            pending.paths[number] = path
        try:
            if via := link or attached.link or attached.draining_link(message):  # else it waits for the next hub
                waiting.send(via)
            if waiting.ended.done():  # refused: yield, so that a retry loop cannot starve other tasks
                await anyio.lowlevel.checkpoint()
            await waiting.ended
        finally:
            pending.leave(number)
            if path is not None:
                del pending.paths[number]
            if not waiting.is_over and waiting.link is not None and isinstance(waiting.message, ClientRequest):
                waiting.link.put(CancelRequest(number))  # the caller was cancelled
        answer = waiting.answer
        if isinstance(answer, msgspec.Struct) and not answer.code:
            return answer
        hub = waiting.link.hub if waiting.link is not None else self.hub  # the client may have left that hub since
        if answer is None:
            refusal = self._selector.refusal
            if waiting.is_definite and refusal is not None and not refusal.retryable:
                raise refusal
            ending = NOT_SENT if waiting.is_definite else NO_ANSWER
            is_explained = isinstance(message, ClientRequest) and not message.service.startswith((INTERNAL, PARTS))
            raise error_at(
                ending, hub or "no hub is connected", "" if is_explained else f"no answer in {timeout_s:g} s"
            )
        if isinstance(answer, MpregError):
            error = answer
        else:
            error = error_in(answer, hub or "")
            if errors is not None and isinstance(answer, Answer):
                errors.append(answer)
            if error.code == TIME_SPENT.code and waiting.link is not None:
                waiting.link.check_clock()
        error.definite = error.definite and not waiting.lost
        raise error


def _may_cut_short(it: ClientRequest) -> bool:
    """True if a request may take a shortcut. Only the client's own hub knows the priority of the calls it serves."""
    if it.target is not None or it.hedge_ms or it.selector is not None:
        return False
    if it.service.startswith(PARTS if it.credit else INTERNAL):
        return False
    return (running := running_call.get()) is None or running.priority <= 0


def _scheduled(request: ClientRequest, priority: int, is_inherited: bool, wait_for_ready: bool) -> ClientRequest:
    """Return a request with the options that say how it waits. Raises `InvalidInputError`."""
    check_wait_for_ready(wait_for_ready)
    return structs.replace(request, priority=priority, is_inherited=is_inherited, wait_for_ready=wait_for_ready)


def _checked(call: msgspec.Struct) -> Json:
    """Return a call as JSON. Raises `InvalidInputError` for a wrong argument, before anything is sent."""
    for name, known in _CHOICES.items():
        given = getattr(call, name, None)
        if given is not None and given not in known:
            check_choice(name, given, known)
    made = calls.to_json(call)
    try:
        msgspec.convert(made, type(call))
    except msgspec.ValidationError as error:
        raise InvalidInputError(str(error)) from None
    return made


def _not_connected() -> UnavailableError:
    error = UnavailableError("the client is not connected: use it within `async with`")
    error.retryable = False  # it will never be again
    return error


_all: WeakSet[Client] = WeakSet()
_inherited: list[object] = []
"""The connections of the parent process. If they were collected, their tasks would run their `finally` blocks here."""


def _after_fork() -> None:
    """Reset all clients in the child of a fork. `async with` connects them again."""
    for client in _all:
        _inherited.append(dict(vars(client)))
        client._begin()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
