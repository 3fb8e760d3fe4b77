"""Takes a request to an instance: picks, connects, retries what is safe, and reports each attempt to the breakers.

A request that no instance has received may always go to another one. A request that one may have received is repeated
only once, within the retry budget, and only if its method is idempotent (RFC 9110, section 9.2.2), its whole body is at
hand, and no byte of a response has arrived. A response is never retried, whatever its status.
"""

import time
from collections import Counter

import anyio
from anyio.abc import TaskGroup

from mpreg_client.wire.retries import Retry
from mpreg_core import InvalidInputError
from mpreg_core.units import NS_PER_MS, ns, seconds
from mpreg_gateway.api import GatewayApi
from mpreg_gateway.attempt import Attempts, HttpAttempt, Pending
from mpreg_gateway.client_timeouts import ClientTimeouts
from mpreg_gateway.connections.dialer import BaseUrl, base_url
from mpreg_gateway.connections.streams import Stream, Streams
from mpreg_gateway.connections.upstreams import Upstreams
from mpreg_gateway.http.exchange import Client, ClientGoneError, Exchange
from mpreg_gateway.http.http1 import Body
from mpreg_gateway.http.refusal import RefusalError
from mpreg_gateway.http.relay import ConnectRelay
from mpreg_gateway.http.rewrite import Routed
from mpreg_gateway.hubs.calls import Ticket
from mpreg_gateway.hubs.leases import Leases
from mpreg_gateway.hubs.tickets import Tickets
from mpreg_gateway.hubs.tunnels import RelayError, StaleError, TunnelStream
from mpreg_gateway.options import GatewayOptions
from mpreg_gateway.search import Search, Sources
from mpreg_node import Attempt, CounterKey, Result, RouteWaiter

ROUTED_MAX = 10_000

READY_POLL_NS = 200 * NS_PER_MS

SERVICE_ERRORS = {
    "bad_gateway": "unavailable",
    "no_route": "no_route",
    "overloaded": "overloaded",
    "timeout": "timeout",
}
"""The gateway's errors that count as those of the service, with their codes among requests."""

DIRECT: CounterKey = "mpreg_gateway_requests_total", (("path", "direct"),)
RELAYED: CounterKey = "mpreg_gateway_requests_total", (("path", "hubs"),)
CUT_OFF: CounterKey = "mpreg_gateway_responses_cut_off_total", ()
REPORTS_LOST: CounterKey = "mpreg_gateway_reports_lost_total", ()


class Proxy:
    """Forwards the requests of one port. `counts` gets its metrics."""

    def __init__(
        self, api: GatewayApi, streams: Streams, tasks: TaskGroup, options: GatewayOptions, counts: Counter[CounterKey]
    ) -> None:
        self.api = api
        self.tickets = Tickets(api.resolver, api.access, tasks, lambda lost: counts.update({REPORTS_LOST: lost}))
        self.upstreams = Upstreams(api.access, streams, tasks, api.networks, options.idle_timeout)
        self._options = options
        self._counts = counts
        self._balancer = api.balancer
        self._waiter = RouteWaiter(api.access.node)
        self._timeout_ns = ns(options.timeout)
        self._client_timeouts = ClientTimeouts()
        self._attempts = Attempts(self.tickets, Leases(api.access, tasks), self.budget_ns)
        self._sources = Sources(api.access.node.status().node.id, api.balancer, api.resolver, self._attempts)
        self._ended: list[tuple[str, str, int, str, str]] = []  # for `LoadBalancer.count`
        self._routed: set[str] = set()
        self._reserved: dict[Client, tuple[Attempt, Ticket]] = {}  # by a `CONNECT`, for the first request in its tunnel

    async def forward(self, client: Client, request: Routed, body: Body) -> None:
        """Relay a request and its response. Raises `RefusalError` and `ClientGoneError`."""
        first, began_ns, timeout_ns = body.take(), time.monotonic_ns(), self._timeout_ns
        if request.timeout_ms is not None:
            timeout_ns = min(timeout_ns, request.timeout_ms * NS_PER_MS)
        pending = Pending(client, request, body, first, body.is_complete, began_ns, timeout_ns)
        try:
            if request.tags or request.key:
                await self._prepare_selection(pending)
            search = Search(self._sources, pending)
            try:
                await self._forward(pending, search)
            finally:
                search.at_node.close()
        except RefusalError as refusal:
            if refusal.code in SERVICE_ERRORS:
                pending.code, pending.answered_ns = SERVICE_ERRORS[refusal.code], time.monotonic_ns()
            raise
        finally:
            if pending.answered_ns and client.tunnel is not request:  # else the requests in the tunnel count
                self._ended.append((request.service, pending.code, pending.answered_ns - began_ns, *pending.instance))

    async def _prepare_selection(self, pending: Pending) -> None:
        self.release(pending.client)  # its `CONNECT` may have picked another instance
        request = pending.request
        try:
            with anyio.move_on_after(seconds(pending.timeout_ns) / 2):
                await self._balancer.prepare(request.service, tags=request.tags, key=request.key)
        except InvalidInputError as error:
            raise RefusalError("malformed", error.message) from None

    async def _forward(self, pending: Pending, search: Search) -> None:
        """Dispatch a request, and hold it while a route is expected."""
        client, request, began_ns = pending.client, pending.request, pending.began_ns
        while True:
            try:
                await self._dispatch(pending, search)
            except RefusalError as refusal:
                if refusal.code == "overloaded":
                    self._balancer.count_shed(request.service, None)
                    self._client_timeouts.on_refusal(request.service, time.monotonic_ns())
                if refusal.code == "no_route" and self.api.access.node.status().node.state == "draining":
                    raise RefusalError("unavailable", "this node is draining: use the gateway of another") from None
                is_early = refusal.code == "bad_gateway" and request.wait_for_ready and not search.is_delivered
                if not ((is_early or refusal.code == "no_route") and await self._await_route(pending)):
                    raise
                search.restart()
            else:
                self._waiter.on_response(request.service, began_ns)
                pending.sent_ns = 0
                return
            finally:
                if client.stream.is_ended and request.timeout_ms is None and not pending.held_ns:
                    self._note_disconnect(pending)

    def _note_disconnect(self, pending: Pending) -> None:
        """Learn a client's timeout if it had no response, or leaves one for which it has mostly waited in the queue."""
        client, now_ns = pending.client, time.monotonic_ns()
        if not client.status or 2 * pending.sent_ns > pending.began_ns + now_ns:
            self._client_timeouts.on_disconnect(
                pending.request.service, client.peer[0], now_ns - pending.began_ns, now_ns
            )

    async def _await_route(self, pending: Pending) -> bool:
        """Return True after a pause if a request without a route should pick again."""
        pending.held_ns = pending.held_ns or time.monotonic_ns()
        if pending.request.wait_for_ready and pending.waited_ns + READY_POLL_NS < pending.timeout_ns:
            await anyio.sleep(seconds(READY_POLL_NS))
            return not pending.client.stream.is_ended
        has_time = pending.waited_ns < pending.timeout_ns
        return has_time and await self._waiter.wait(pending.request.service, pending.held_ns)

    def release(self, client: Client) -> None:
        """Free the slot that a client's `CONNECT` has reserved, unless a request has taken it."""
        if reserved := self._reserved.pop(client, None):
            self._attempts.leases.release(reserved[1])
            reserved[0].end(None)

    def budget_ns(self, pending: Pending) -> int:
        """Return how long the client of a request is expected to wait in all. Only the queue has an estimate."""
        if pending.request.timeout_ms is not None or pending.held_ns:
            return pending.timeout_ns
        return min(
            pending.timeout_ns, self._client_timeouts.timeout_ns(pending.request.service, pending.client.peer[0])
        )

    def sweep(self, now: float) -> None:
        """Report to the node, and drop the connections, tickets and services that are no longer used."""
        self._attempts.sweep(ns(now))
        if self._ended:
            self._count()
        self.upstreams.sweep(now)
        self.tickets.sweep(now)
        self._waiter.sweep()
        self._client_timeouts.sweep(ns(now))

    def _count(self) -> None:
        """Count the ended requests. A name that never had a route is no service, and would evict the series of one."""
        ended, self._ended = self._ended, []
        if len(self._routed) > ROUTED_MAX:
            self._routed.clear()
        self._routed.update(service for service, code, *_ in ended if code != "no_route")
        self._balancer.count([it for it in ended if it[0] in self._routed])

    async def _dispatch(self, pending: Pending, search: Search) -> None:
        """Try one instance after the other. The error `no_route` means that none has received the request."""
        was_retried = False
        while True:
            reserved = self._reserved.pop(pending.client, None)
            local, ticket = reserved or await search.next()
            pending.sent_ns, pending.instance = time.monotonic_ns(), (ticket.hub, ticket.endpoint)
            attempt = HttpAttempt(self._attempts, local, pending, was_retried, ticket, pending.sent_ns)
            try:
                if pending.client.permit is not None:
                    pending.client.permit.reach(ticket.service)
                refusal = await self._try(attempt, ticket)
            except RefusalError:
                attempt.end(None)
                raise
            finally:
                if local.is_open and pending.client not in self._reserved:
                    attempt.close()
            if refusal is None:
                return
            search.fail(ticket.key, refusal, is_delivered=attempt.is_delivered)
            retry = attempt.retry()
            if retry is Retry.OTHER_INSTANCE and self._balancer.may_retry(local.pick.service):
                was_retried = True
            elif retry is not Retry.REROUTE:
                raise refusal

    async def _try(self, attempt: HttpAttempt, ticket: Ticket) -> RefusalError | None:
        """Make one attempt. Return its failure, or None."""
        pending = attempt.pending
        client, request = pending.client, pending.request
        try:
            url = base_url(ticket.endpoint)
        except ValueError as error:
            return self._failed(attempt, "refused", ConnectionError(f"has an invalid endpoint: {error}"))
        if request.is_connect:
            return await self._try_connect(attempt, ticket, url)
        upstream: Stream | None = self.upstreams.reuse(ticket)
        while True:
            is_reused = upstream is not None
            try:
                upstream = upstream or await self.upstreams.connect(ticket)
            except ConnectionError as error:
                return self._failed(attempt, "refused", error)
            left_ns = pending.timeout_ns - pending.waited_ns
            exchange = Exchange(client, request, pending.body, upstream, self._options, seconds(left_ns))
            try:
                start = pending.start_for(url, left_ns)
                attempt.exchange, attempt.is_delivered = exchange, True
                await exchange.run(start, attempt)
            except StaleError:
                attempt.is_delivered = False
            except OSError as error:
                if client.status:
                    self._counts[CUT_OFF] += 1
                    attempt.on_cut_off(error)
                    raise ClientGoneError from error  # only a closed connection can tell the client now
                is_timeout = isinstance(error, TimeoutError)
                attempt.is_last = exchange.has_response or is_timeout
                if not is_reused or attempt.retry() is Retry.NEVER:  # else it may just have closed an idle connection
                    return self._failed(attempt, "timeout" if is_timeout else "error", error)
            else:
                return None
            finally:
                if client.status:
                    self._counts[RELAYED if type(upstream) is TunnelStream else DIRECT] += 1
                if exchange.is_reusable:
                    self.upstreams.keep(ticket, upstream)
                else:
                    upstream.close()
            upstream = None

    async def _try_connect(self, attempt: HttpAttempt, ticket: Ticket, url: BaseUrl) -> RefusalError | None:
        """Make one attempt of a `CONNECT`, and relay until the tunnel ends or carries HTTP/1."""
        pending, client, idle_s = attempt.pending, attempt.pending.client, self._options.idle_timeout
        try:
            with anyio.fail_after(seconds(pending.timeout_ns - pending.waited_ns)):
                upstream = await self.upstreams.connect(ticket, is_raw=True)
        except TimeoutError:
            raise RefusalError("timeout", f"no connection within {seconds(pending.timeout_ns):g} s") from None
        except ConnectionError as error:
            return self._failed(attempt, "refused", error)
        is_direct = type(upstream) is not TunnelStream
        relay = ConnectRelay(client.reader, upstream, idle_s, attempt.on_tunnel)
        try:
            client.status = 200
            self._counts[DIRECT if is_direct else RELAYED] += 1
            await client.stream.send(b"HTTP/1.1 200 Connection established\r\n\r\n", idle_s)
            await (relay.expect_http() if url.path or url.query else relay.run())  # bytes could leave the base URL
        except anyio.get_cancelled_exc_class():
            client.stream.reset_on_close()
            raise
        finally:
            if relay.is_http and is_direct and not (relay.is_used or url.is_secure):  # a hub would still be reading
                self.upstreams.keep(ticket, upstream)
            else:
                upstream.close()
        client.keeps_alive = relay.is_http
        if relay.is_http:
            client.tunnel = pending.request
            if attempt.verdict is None:
                self._reserved[client] = attempt.local, ticket
        elif relay.is_broken:
            client.stream.reset_on_close()
            raise ClientGoneError
        return None

    def _failed(self, attempt: HttpAttempt, result: Result, error: OSError) -> RefusalError:
        """End an attempt, and return the error for the client."""
        why = error.strerror.lower() if error.strerror else str(error)
        if result == "timeout":
            why = f"no response within {seconds(attempt.pending.timeout_ns):g} s"
            if attempt.pending.timeout_ns < self._timeout_ns:  # the client chose it, so only the latency counts
                attempt.end("abandoned")
        attempt.end(None if isinstance(error, RelayError) else result, why)
        message = f"instance {attempt.ticket.key} of {attempt.ticket.service!r}: {why}"
        return RefusalError("timeout" if result == "timeout" else "bad_gateway", message)
