"""Takes a request to an instance: picks, connects, retries what is safe, and reports each attempt to the breakers.

A request that no instance has received may always go to another one. A request that one may have received is repeated
only once, within the retry budget, and only if its method is idempotent (RFC 9110, section 9.2.2), its whole body is at
hand, and no byte of a response has arrived. A response is never retried, whatever its status.
"""

import time
from collections import Counter

import anyio
from anyio.abc import TaskGroup
from msgspec import Struct

from mpreg_client.wire.retries import Failure, Retry, decide_retry
from mpreg_core import NoRouteError, UnavailableError
from mpreg_core.units import NS_PER_MS, ns, seconds
from mpreg_gateway.api import GatewayApi
from mpreg_gateway.calls import Picked, Ticket
from mpreg_gateway.client_timeouts import ClientTimeouts
from mpreg_gateway.dialer import BaseUrl, base_url
from mpreg_gateway.exchange import Client, ClientGoneError, Exchange
from mpreg_gateway.http1 import Body, Head
from mpreg_gateway.options import GatewayOptions
from mpreg_gateway.refusal import RefusalError
from mpreg_gateway.relay import ConnectRelay
from mpreg_gateway.rewrite import Routed
from mpreg_gateway.search import SHEDS_MAX, Search
from mpreg_gateway.streams import Stream, Streams
from mpreg_gateway.tickets import Tickets
from mpreg_gateway.tunnels import RelayError, StaleError, TunnelStream
from mpreg_gateway.upstreams import Upstreams
from mpreg_node import Attempt, CounterKey, Result, RouteWaiter

ATTEMPTS_MAX = 8
IDEMPOTENT = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))

UPLOAD_NS = 50 * NS_PER_MS
"""The limiter does not learn from a request whose upload took longer."""

LATE_SHARE = 0.8
"""A client that leaves after this part of its timeout has timed out."""

DIRECT: CounterKey = "mpreg_gateway_requests_total", (("path", "direct"),)
RELAYED: CounterKey = "mpreg_gateway_requests_total", (("path", "hubs"),)
CUT_OFF: CounterKey = "mpreg_gateway_responses_cut_off_total", ()
REPORTS_LOST: CounterKey = "mpreg_gateway_reports_lost_total", ()


class Pending(Struct):
    """A request that arrived at `began_ns`, with the `first` part of its body, which may be the whole."""

    client: Client
    request: Routed
    body: Body
    first: bytes
    is_whole: bool
    began_ns: int
    timeout_ns: int

    @property
    def waited_ns(self) -> int:
        return time.monotonic_ns() - self.began_ns

    def start_for(self, url: BaseUrl, left_ns: int) -> bytes:
        """Return the first bytes for an instance. Raises `RefusalError`."""
        if left_ns < NS_PER_MS:
            raise RefusalError("timeout", f"the request could not be sent within {seconds(self.timeout_ns):g} s")
        return self.request.head_for(url, left_ns // NS_PER_MS) + self.first


class HttpAttempt:
    """An attempt at this node (`local`) and at the hubs of its ticket. It ends at the response head, or a failure."""

    __slots__ = (
        "exchange",
        "is_delivered",
        "is_last",
        "is_repeatable",
        "local",
        "pending",
        "proxy",
        "sent_ns",
        "ticket",
        "was_retried",
    )

    def __init__(self, proxy: "Proxy", local: Attempt, pending: Pending, *, was_retried: bool) -> None:
        self.proxy = proxy
        self.local = local
        self.pending = pending
        self.exchange: Exchange | None = None
        self.is_repeatable = pending.is_whole and pending.request.head.method in IDEMPOTENT
        self.was_retried = was_retried
        self.is_delivered = False
        self.is_last = False  # it timed out, or a part of the response has arrived
        self.ticket: Ticket | None = None
        self.sent_ns = 0

    def retry(self) -> Retry:
        """Return what follows the failure of this attempt. Only the next pick shows if there is another instance."""
        failure = Failure(
            code="unavailable",
            delivered=self.is_delivered,
            idempotent=self.is_repeatable,
            is_of_route=not self.is_delivered,
            is_last=self.is_last,
            has_others=True,
            was_retried=self.was_retried,
        )
        return decide_retry(failure)

    def on_response(self, head: Head) -> None:
        """End with the instance's status. One of 4xx or 501 blames the request."""
        status = head.status
        if status == 429 or (status == 503 and b"retry-after" in head.noted):
            self.local.end_overloaded()
        elif status >= 500 and status != 501:
            self.end("error", f"it responded with {status}")
        else:
            self.end("ok" if status < 400 and self.pending.is_whole else "rejected")

    def end(self, result: Result | None, message: str = "") -> None:
        """Report the result to the breakers of this node and of the hubs. None says nothing about the instance."""
        local, ticket = self.local, self.ticket
        if not local.is_open:
            return
        is_remote = ticket is not None and bool(ticket.breakers)
        pending, budget_ns, is_late = self.pending, 0, result == "timeout"
        if result not in (None, "refused") and (exchange := self.exchange) is not None:
            if pending.is_whole or 0 < exchange.uploaded_ns < self.sent_ns + UPLOAD_NS:
                budget_ns = self.proxy.budget_ns(pending)
            if result == "abandoned":
                is_late = pending.waited_ns >= LATE_SHARE * budget_ns
                budget_ns, result = budget_ns if is_late else 0, result if pending.is_whole else None
        own = None if is_remote and result == "refused" else result
        local.end(own, message, budget_ms=budget_ns // NS_PER_MS, is_late=is_late)
        if ticket is not None and is_remote and result is not None:
            took_ns = time.monotonic_ns() - self.sent_ns
            self.proxy.tickets.report(ticket, result, message, took_ns, is_sample=local.is_first)


class Proxy:
    """Forwards the requests of one port. `counts` gets its metrics."""

    def __init__(
        self, api: GatewayApi, streams: Streams, tasks: TaskGroup, options: GatewayOptions, counts: Counter[CounterKey]
    ) -> None:
        self.api = api
        self.tickets = Tickets(api.resolver, api.access, tasks, lambda lost: counts.update({REPORTS_LOST: lost}))
        self.upstreams = Upstreams(api.access, streams, tasks, api.networks, options.idle_timeout)
        self._id = api.access.node.status().node.id
        self._options = options
        self._counts = counts
        self._balancer = api.balancer
        self._waiter = RouteWaiter(api.access.node)
        self._timeout_ns = ns(options.timeout)
        self._client_timeouts = ClientTimeouts()
        self._reserved: dict[Client, tuple[Attempt, Ticket]] = {}  # by a `CONNECT`, for the first request in its tunnel

    async def forward(self, client: Client, request: Routed, body: Body) -> None:
        """Relay a request and its response. Raises `RefusalError` and `ClientGoneError`."""
        first, began_ns, timeout_ns = body.take(), time.monotonic_ns(), self._timeout_ns
        if request.timeout_ms is not None:
            timeout_ns = min(timeout_ns, request.timeout_ms * NS_PER_MS)
        pending = Pending(client, request, body, first, body.is_complete, began_ns, timeout_ns)
        while True:
            try:
                await self._dispatch(pending)
            except RefusalError as refusal:
                if refusal.code == "overloaded":
                    self._balancer.count_shed(request.service, None)
                    self._client_timeouts.on_refusal(request.service, time.monotonic_ns())
                if refusal.code == "no_route" and self.api.access.node.status().node.state == "draining":
                    raise RefusalError("unavailable", "this node is draining: use the gateway of another") from None
                if not (refusal.code == "no_route" and await self._waiter.wait(request.service, began_ns)):
                    raise
            else:
                self._waiter.on_response(request.service, began_ns)
                return
            finally:
                if not client.status and client.stream.is_ended and request.timeout_ms is None:
                    now_ns = time.monotonic_ns()
                    self._client_timeouts.on_disconnect(request.service, client.peer[0], now_ns - began_ns, now_ns)

    def release(self, client: Client) -> None:
        """Free the slot that a client's `CONNECT` has reserved, unless a request has taken it."""
        if reserved := self._reserved.pop(client, None):
            reserved[0].end(None)

    def budget_ns(self, pending: Pending) -> int:
        """Return how long the client of a request is expected to wait in all."""
        if pending.request.timeout_ms is not None:
            return pending.timeout_ns
        return min(
            pending.timeout_ns, self._client_timeouts.timeout_ns(pending.request.service, pending.client.peer[0])
        )

    def sweep(self, now: float) -> None:
        """Drop the connections, tickets and services that are no longer used."""
        self.upstreams.sweep(now)
        self.tickets.sweep(now)
        self._waiter.sweep()
        self._client_timeouts.sweep(ns(now))

    async def _dispatch(self, pending: Pending) -> None:
        """Try one instance after the other. The error `no_route` means that none has received the request."""
        search, was_retried = Search(), False
        while len(search.failed) < ATTEMPTS_MAX:
            local, ticket = self._reserved.pop(pending.client, None) or (self._claim(pending, search), None)
            if local is None:
                break
            attempt = HttpAttempt(self, local, pending, was_retried=was_retried)
            try:
                ticket = ticket or await self._ticket(attempt, search)
                if ticket is not None and pending.client.permit is not None:
                    pending.client.permit.reach(ticket.service)
                if ticket is None or not (local.has_slot or await self._wait(attempt, ticket, search)):
                    continue
                attempt.ticket, attempt.sent_ns = ticket, time.monotonic_ns()
                refusal = await self._try(attempt, ticket)
            except RefusalError:
                attempt.end(None)
                raise
            finally:
                if pending.client not in self._reserved:
                    attempt.end("abandoned" if attempt.is_delivered else None)
            if refusal is None:
                if search.spillover is not None and ticket.key not in search.spillover.first:
                    self._balancer.count_shed(ticket.service, local.pick)
                return
            search.fail(ticket.key, refusal, is_delivered=attempt.is_delivered)
            retry = attempt.retry()
            if retry is Retry.OTHER_INSTANCE and self._balancer.may_retry(local.pick.service):
                was_retried = True
            elif retry is not Retry.REROUTE:
                raise refusal
        raise search.outcome()

    def _claim(self, pending: Pending, search: Search) -> Attempt | None:
        """Pick the next backend, if one is left."""
        while True:
            if search.sheds < SHEDS_MAX:
                try:
                    local = self._balancer.claim(pending.request.service, search.avoid)
                except NoRouteError as error:
                    search.failure = search.failure or RefusalError("no_route", error.message)
                else:
                    local.is_first = not search.failed
                    return local
            if search.spillover is None or not search.spillover.has_second_pass:
                return None
            search.avoid, search.sheds = search.spillover.begin_second_pass(search.avoid), 0

    async def _ticket(self, attempt: HttpAttempt, search: Search) -> Ticket | None:
        """Return the instance of an attempt, or None if the request has to pick again."""
        pick = attempt.local.pick
        if pick.endpoint:
            ticket: Ticket | Picked = Ticket(pick.service, pick.key, pick.endpoint, self._id)
        else:
            ticket = await self.tickets.take(pick, search.avoid, is_retry=bool(search.failed))
        if isinstance(ticket, Picked):
            if search.spillover is None:
                attempt.end("timeout" if ticket.is_timeout else None)
                search.fail(pick.key, search.failure or RefusalError("no_route", ticket.reason), is_delivered=False)
            else:
                search.skip(pick.key)
            return None
        if search.spillover and search.spillover.needs_health and (pick.is_last_resort or ticket.is_last_resort):
            search.skip(pick.key if pick.is_last_resort else ticket.key)
            search.sheds += 1
            return None
        if not pick.endpoint:
            attempt.local.claim_remote(ticket.service, ticket.key, ticket.concurrency)
        return ticket

    async def _wait(self, attempt: HttpAttempt, ticket: Ticket, search: Search) -> bool:
        """Wait for a slot. Return False if the request has to pick again."""
        pending, local = attempt.pending, attempt.local
        budget_ns, waited_ns, caller = self.budget_ns(pending), pending.waited_ns, pending.client.peer[0]
        is_first_pass = search.spillover is None or not search.spillover.is_second_pass
        try:
            verdict, retry_after_s = await local.wait(
                caller, seconds(waited_ns), seconds(max(0, budget_ns - waited_ns)), may_spill=is_first_pass
            )
        except UnavailableError as error:
            raise RefusalError("unavailable", error.message) from None
        if pending.client.stream.is_ended:
            raise ClientGoneError
        if self.budget_ns(pending) < min(LATE_SHARE * budget_ns, 2 * pending.waited_ns):
            verdict = "expired"  # it queued before its client's timeout was known
        if verdict == "start" or verdict == "gone":
            return verdict == "start"
        why = f"instance {ticket.key} of {ticket.service!r} is at its limit; retry later, or add instances"
        refusal = RefusalError("overloaded", why, retry_after_s=retry_after_s)
        is_healthy = not (local.pick.is_last_resort or ticket.is_last_resort)
        search.shed(ticket.key, refusal, is_busy=verdict == "busy", is_healthy=is_healthy)
        if verdict == "expired":
            raise search.outcome()
        if search.sheds > 1 and is_first_pass:
            search.skip(*self._balancer.saturated(ticket.service))
        return False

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
                await exchange.run(start, attempt.on_response)
            except StaleError:
                attempt.is_delivered = False
            except OSError as error:
                if client.status:
                    self._counts[CUT_OFF] += 1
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
        relay = ConnectRelay(client.reader, upstream, idle_s, lambda: attempt.end("ok"))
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
            if attempt.local.is_open:
                self._reserved[client] = attempt.local, ticket
        elif relay.is_broken:
            client.stream.reset_on_close()
            raise ClientGoneError
        return None

    def _failed(self, attempt: HttpAttempt, result: Result, error: OSError) -> RefusalError:
        """End an attempt, and return the error for the client."""
        assert attempt.ticket is not None
        why = error.strerror.lower() if error.strerror else str(error)
        if result == "timeout":
            why = f"no response within {seconds(attempt.pending.timeout_ns):g} s"
            if attempt.pending.timeout_ns < self._timeout_ns:  # the client chose it, so only the latency counts
                attempt.end("abandoned")
        attempt.end(None if isinstance(error, RelayError) else result, why)
        message = f"instance {attempt.ticket.key} of {attempt.ticket.service!r}: {why}"
        return RefusalError("timeout" if result == "timeout" else "bad_gateway", message)
