"""Makes the attempts of a request: connects to the instance that the node has named, and relays the exchange.

The node decides whether a failed attempt is followed by another. The gateway never offers it one after a timeout, or
once a byte of a response has arrived.
"""

import time
from collections import Counter

import anyio
from anyio.abc import TaskGroup

from mpreg_core import MpregError
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S, ns, seconds
from mpreg_gateway.api import GatewayApi
from mpreg_gateway.call import IDEMPOTENT, NO_OPTIONS, SERVICE_ERRORS, Call, admit, refusal_of
from mpreg_gateway.client_timeouts import LATE_SHARE, ClientTimeouts
from mpreg_gateway.connections.dialer import BaseUrl, base_url
from mpreg_gateway.connections.streams import SocketStream, Stream, Streams
from mpreg_gateway.connections.upstreams import Upstreams
from mpreg_gateway.http.exchange import Client, ClientGoneError, Exchange
from mpreg_gateway.http.http1 import Body
from mpreg_gateway.http.refusal import RefusalError, unread_protocol
from mpreg_gateway.http.relay import ConnectRelay
from mpreg_gateway.http.rewrite import Routed
from mpreg_gateway.options import GatewayOptions
from mpreg_gateway.tunnels.calls import RelayError, StaleError
from mpreg_node import CounterKey, ProxiedRequest, Result, Ticket

ATTEMPTS_MAX = 8

DIRECT: CounterKey = "mpreg_gateway_requests_total", (("path", "direct"),)
RELAYED: CounterKey = "mpreg_gateway_requests_total", (("path", "hubs"),)
CUT_OFF: CounterKey = "mpreg_gateway_responses_cut_off_total", ()


class Proxy:
    """Forwards the requests of one port. `counts` gets its metrics."""

    def __init__(
        self, api: GatewayApi, streams: Streams, tasks: TaskGroup, options: GatewayOptions, counts: Counter[CounterKey]
    ) -> None:
        self.upstreams = Upstreams(api, streams, tasks, options)
        self._node = api.access.node
        self._options = options
        self._counts = counts
        self._timeout_ns = ns(options.timeout)
        self._client_timeouts = ClientTimeouts()
        self._unreported: dict[Call, None] = {}
        self._reserved: dict[Client, ProxiedRequest] = {}  # by a `CONNECT`, for the first request in its tunnel

    async def forward(self, client: Client, request: Routed, body: Body) -> None:
        """Relay a request and its response. Raises `RefusalError` and `ClientGoneError`."""
        first, began_ns = body.take(), time.monotonic_ns()
        timeout_ns = self._timeout_ns if request.queue_timeout is None else ns(request.queue_timeout)
        if request.timeout_ms is not None:
            timeout_ns = min(timeout_ns, request.timeout_ms * NS_PER_MS)
        patience_ns, is_whole = self._patience_ns(client, request, timeout_ns), body.is_complete
        is_repeatable = is_whole and request.head.method in IDEMPOTENT
        if request.tags or request.key or request.needs is not None:
            self.release(client)  # its `CONNECT` may have a slot at another instance
        if at_node := self._reserved.pop(client, None):
            at_node.renew(seconds(timeout_ns), idempotent=is_repeatable, has_upload=not is_whole)
        else:
            at_node = admit(
                self._node, client, request, timeout_ns, patience_ns, self._options.keep_alive,
                is_whole=is_whole, is_repeatable=is_repeatable,
            )  # fmt: skip
        call = Call(
            client,
            request,
            body,
            first,
            began_ns,
            timeout_ns,
            patience_ns,
            is_repeatable,
            self._unreported,
            at_node,
            self._options,
        )
        try:
            await self._forward(call)
        except RefusalError as refusal:
            refusal.is_definite = not (call.is_delivered or call.was_delivered)
            at_node.end(None, code=SERVICE_ERRORS.get(refusal.code))
            if refusal.code == "overloaded":
                self._client_timeouts.on_refusal(request.service, time.monotonic_ns())
            raise
        finally:
            self._unreported.pop(call, None)
            if at_node.is_open and self._reserved.get(client) is not at_node:
                patience_ns = self._patience_ns(client, request, timeout_ns)
                call.close(patience_ns if call.waited_ns >= LATE_SHARE * patience_ns else 0)
            if client.stream.is_ended and request.timeout_ms is None and not at_node.was_held:
                self._note_disconnect(call)

    def release(self, client: Client) -> None:
        """Free the slot that a client's `CONNECT` has reserved, unless a request has taken it."""
        if reserved := self._reserved.pop(client, None):
            reserved.end(None)

    def _patience_ns(self, client: Client, request: Routed, timeout_ns: int) -> int:
        """Return how long a client is expected to wait in all."""
        if request.timeout_ms is not None:
            return timeout_ns
        return min(timeout_ns, self._client_timeouts.timeout_ns(request.service, client.caller))

    def _note_disconnect(self, call: Call) -> None:
        """Learn a client's timeout if it had no response, or leaves one for which it has mostly waited in the queue."""
        client, now_ns = call.client, time.monotonic_ns()
        if not client.status or 2 * call.sent_ns > call.began_ns + now_ns:
            self._client_timeouts.on_disconnect(call.request.service, client.caller, now_ns - call.began_ns, now_ns)

    def sweep(self, now: float) -> None:
        """Report the responses that take a while, and drop the connections and estimates that are no longer used."""
        while self._unreported:
            self._unreported.popitem()[0].at_node.on_response(has_body=False)
        self.upstreams.sweep(now)
        self._client_timeouts.sweep(ns(now))

    async def _forward(self, call: Call) -> None:
        """Try one instance after the other. The errors `no_route` and `overloaded` mean that none has received it."""
        client, failure, attempts = call.client, None, 0
        while attempts < ATTEMPTS_MAX or call.request.wait_for_ready:
            has_waited = (ticket := call.at_node.ticket) is None
            try:
                ticket = ticket or await call.at_node.next()
            except MpregError as error:
                if failure is not None and (call.was_delivered or error.code != "overloaded"):
                    break
                raise refusal_of(error, is_draining=self._node.status().node.state == "draining") from None
            if has_waited:
                self._check_client(call)
            if client.permit is not None:
                client.permit.reach(ticket.service)
                if ticket.is_http_only and call.request.upgrade not in (b"", b"websocket"):
                    raise unread_protocol(ticket.service)
            if ticket.proxy is not None or call.proxy is not NO_OPTIONS or call.request.queue_timeout:
                self._apply_options(call, ticket)
            call.sent_ns, call.frees_slot = time.monotonic_ns(), ticket.concurrency > 0
            if (failure := await self._try(call, ticket)) is None:
                call.sent_ns = 0
                return
            call.was_delivered |= call.is_delivered
            attempts, call.is_delivered = attempts + 1, False
            call.is_repeatable &= not call.was_delivered
        assert failure is not None
        raise failure

    def _apply_options(self, call: Call, ticket: Ticket) -> None:
        """Give a call the options of its instance. Its own timeout, or the gateway's after a route's, begins now."""
        request, call.proxy, call.options = call.request, ticket.proxy or NO_OPTIONS, self._options.at(ticket.proxy)
        if call.options is not self._options or request.queue_timeout:
            stated_ns = NEVER_NS if request.timeout_ms is None else request.timeout_ms * NS_PER_MS
            call.timeout_ns = min(call.waited_ns + ns(call.options.timeout), stated_ns)

    def _check_client(self, call: Call) -> None:
        """Raise if the client of a request that has got a slot is gone, or is about to give up."""
        if call.client.stream.is_ended and not call.request.is_connect:
            raise ClientGoneError
        patience_ns = self._patience_ns(call.client, call.request, call.timeout_ns)
        if patience_ns < min(LATE_SHARE * call.patience_ns, 2 * call.waited_ns) and not call.at_node.was_held:
            raise RefusalError("overloaded", "no instance had room in time; retry later, or add instances")

    async def _try(self, call: Call, ticket: Ticket) -> RefusalError | None:
        """Make one attempt. Return its failure if the node may retry it, and else raise that."""
        client, request = call.client, call.request
        try:
            url = base_url(ticket.endpoint)
        except ValueError as error:
            return self._fail(call, ticket, ConnectionError(f"has an invalid endpoint: {error}"))
        if request.is_connect:
            return await self._try_connect(call, ticket, url)
        upstream: Stream | None = self.upstreams.reuse(ticket, is_repeatable=call.is_repeatable)
        while True:
            is_reused, call.is_delivered = upstream is not None, False
            try:
                upstream = upstream or await self.upstreams.connect(ticket)
            except ConnectionError as error:
                return self._fail(call, ticket, error)
            left_ns = call.began_ns + call.timeout_ns - time.monotonic_ns()
            exchange = Exchange(client, request, call.body, upstream, call.options, left_ns / NS_PER_S)
            try:
                head, call.is_delivered = call.head_for(url, left_ns), True
                await exchange.run(head, call.first, call)
            except StaleError as error:
                if exchange.has_uploaded:
                    return self._fail(call, ticket, error)
            except OSError as error:
                if client.status or exchange.has_response or isinstance(error, TimeoutError):
                    raise self._give_up(call, ticket, error) from None
                if is_reused:  # the instance may just have closed an idle connection
                    self.upstreams.on_lost(ticket)
                if not (is_reused and call.is_repeatable):
                    return self._fail(call, ticket, error)
            else:
                return None
            finally:
                if client.status:
                    self._counts[DIRECT if isinstance(upstream, SocketStream) else RELAYED] += 1
                if exchange.reusable_after is not None:
                    self.upstreams.keep(ticket, upstream, exchange.reusable_after, exchange.size)
                else:
                    upstream.close()
            upstream = None

    async def _try_connect(self, call: Call, ticket: Ticket, url: BaseUrl) -> RefusalError | None:
        """Make one attempt of a `CONNECT`, and relay until the tunnel ends or carries HTTP/1."""
        client, idle_s = call.client, call.options.idle_timeout
        try:
            with anyio.fail_after(seconds(call.timeout_ns - call.waited_ns)):
                upstream = await self.upstreams.connect(ticket, is_raw=True)
        except TimeoutError:
            raise RefusalError("timeout", f"no connection within {seconds(call.timeout_ns):g} s") from None
        except ConnectionError as error:
            return self._fail(call, ticket, error)
        is_direct = isinstance(upstream, SocketStream)
        relay = ConnectRelay(client.reader, upstream, idle_s, call.on_tunnel)
        try:
            client.status = 200
            self._counts[DIRECT if is_direct else RELAYED] += 1
            await client.stream.send(b"HTTP/1.1 200 Connection established\r\n\r\n", idle_s)
            # Unread bytes could leave the base URL, or claim another caller.
            must_read = url.path or url.query or (client.permit is not None and ticket.is_http_only)
            await (relay.expect_http() if must_read else relay.run())
        except anyio.get_cancelled_exc_class():
            client.stream.reset_on_close()
            raise
        finally:
            if relay.is_http and is_direct and not (relay.is_used or url.is_secure):  # a hub would still be reading
                self.upstreams.keep(ticket, upstream, None)
            else:
                upstream.close()
        client.keeps_alive = relay.is_http
        if relay.is_http:
            client.tunnel = call.request
            if call.verdict is None:
                self._reserved[client] = call.at_node
            else:
                call.at_node.end("ok")  # the requests in the tunnel count in the metrics
        elif relay.is_broken:
            client.stream.reset_on_close()
            raise ClientGoneError if relay.fault is None else self._give_up(call, ticket, relay.fault)
        return None

    def _fail(self, call: Call, ticket: Ticket, error: OSError) -> RefusalError:
        """End an attempt without a response, and return the error for the client."""
        result: Result = "error" if call.is_delivered else "refused"
        call.at_node.fail(None if isinstance(error, RelayError) else result, _why(error), delivered=call.is_delivered)
        return _refusal("bad_gateway", ticket, _why(error))

    def _give_up(self, call: Call, ticket: Ticket, error: OSError) -> Exception:
        """End a request after a timeout or a part of its response, and return the error to raise."""
        result: Result | None = None if isinstance(error, RelayError) else "error"
        if call.client.status:  # only a closed connection can tell the client now
            self._counts[CUT_OFF] += 1
            if not isinstance(error, TimeoutError):  # a response that was idle for too long has not failed
                call.at_node.end(result, f"its response broke off: {error}", code="unavailable")
            return ClientGoneError()
        if not isinstance(error, TimeoutError):
            call.at_node.end(result, _why(error), code="unavailable")
            return _refusal("bad_gateway", ticket, _why(error))
        timeout_ns = min(call.timeout_ns, ns(call.options.timeout))
        why, is_stated = f"no response within {seconds(timeout_ns):g} s", timeout_ns < ns(call.options.timeout)
        result = "abandoned" if is_stated else "timeout"  # if the client has chosen the time, only the latency counts
        call.at_node.end(result, why, code="timeout", timeout_s=seconds(timeout_ns))
        return _refusal("timeout", ticket, why)


def _why(error: OSError) -> str:
    return error.strerror.lower() if error.strerror else str(error)


def _refusal(code: str, ticket: Ticket, why: str) -> RefusalError:
    return RefusalError(code, f"instance {ticket.key} of {ticket.service!r}: {why}")
