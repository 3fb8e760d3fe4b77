"""Takes a request to an instance: picks, connects, retries what is safe, and reports each attempt to the breakers.

A request that no instance has received may always go to another one. A request that one may have received is repeated
only once, within the retry budget, and only if its method is idempotent (RFC 9110, section 9.2.2), its whole body is at
hand, and no byte of a response has arrived. A response is never retried, whatever its status.
"""

import time
from collections import Counter

from anyio.abc import TaskGroup

from mpreg_client.wire.retries import Failure, Retry, decide_retry
from mpreg_core import NoRouteError
from mpreg_gateway.api import GatewayApi
from mpreg_gateway.calls import Picked, Ticket
from mpreg_gateway.dialer import base_url
from mpreg_gateway.exchange import Client, ClientGoneError, Exchange
from mpreg_gateway.http1 import Body
from mpreg_gateway.options import GatewayOptions
from mpreg_gateway.refusal import RefusalError
from mpreg_gateway.rewrite import Routed
from mpreg_gateway.streams import Stream, Streams
from mpreg_gateway.tickets import Tickets
from mpreg_gateway.tunnels import RelayError, StaleError, TunnelStream
from mpreg_gateway.upstreams import Upstreams
from mpreg_node import Attempt, CounterKey, Result, RouteWaiter

ATTEMPTS_MAX = 8
IDEMPOTENT = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))

DIRECT: CounterKey = "mpreg_gateway_requests_total", (("path", "direct"),)
RELAYED: CounterKey = "mpreg_gateway_requests_total", (("path", "hubs"),)
CUT_OFF: CounterKey = "mpreg_gateway_responses_cut_off_total", ()
REPORTS_LOST: CounterKey = "mpreg_gateway_reports_lost_total", ()


class HttpAttempt:
    """An attempt at this node (`local`) and at the hubs of its ticket. It ends at the response head, or a failure."""

    __slots__ = (
        "is_delivered",
        "is_last",
        "is_repeatable",
        "is_timed",
        "local",
        "proxy",
        "sent_ns",
        "ticket",
        "was_retried",
    )

    def __init__(
        self, proxy: "Proxy", local: Attempt, *, is_timed: bool, is_repeatable: bool, was_retried: bool
    ) -> None:
        self.proxy = proxy
        self.local = local
        self.is_timed = is_timed  # else its duration depends on the client's upload
        self.is_repeatable = is_repeatable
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

    def on_response(self, status: int) -> None:
        """End with the instance's status. One of 4xx or 501 blames the request."""
        if status >= 500 and status != 501:
            self.end("error", f"it responded with {status}")
        else:
            self.end("ok" if status < 400 and self.is_timed else "rejected")

    def end(self, result: Result | None, message: str = "") -> None:
        """Report the result to the breakers of this node and of the hubs. None says nothing about the instance."""
        local, ticket = self.local, self.ticket
        if not local.is_open:
            return
        is_remote = ticket is not None and bool(ticket.breakers)
        local.end(None if is_remote and result == "refused" else result, message)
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

    async def forward(self, client: Client, request: Routed, body: Body) -> None:
        """Relay a request and its response. Raises `RefusalError` and `ClientGoneError`."""
        first, began_ns = body.take(), time.monotonic_ns()
        while True:
            try:
                await self._dispatch(client, request, body, first)
            except RefusalError as refusal:
                if refusal.code == "no_route" and self.api.access.node.status().node.state == "draining":
                    raise RefusalError("unavailable", "this node is draining: use the gateway of another") from None
                if not (refusal.code == "no_route" and await self._waiter.wait(request.service, began_ns)):
                    raise
            else:
                self._waiter.on_response(request.service, began_ns)
                return

    def sweep(self, now: float) -> None:
        """Drop the connections, tickets and services that are no longer used."""
        self.upstreams.sweep(now)
        self.tickets.sweep(now)
        self._waiter.sweep()

    async def _dispatch(self, client: Client, request: Routed, body: Body, first: bytes) -> None:
        """Try one instance after the other. The error `no_route` means that none has received the request."""
        is_whole = body.is_complete
        is_repeatable, was_retried = is_whole and request.head.method in IDEMPOTENT, False
        avoid: tuple[str, ...] = ()
        refusal: RefusalError | None = None
        for _ in range(ATTEMPTS_MAX):
            try:
                local = self._balancer.begin(request.service, avoid)
            except NoRouteError as error:
                raise refusal or RefusalError("no_route", error.message) from None
            pick = local.pick
            attempt = HttpAttempt(self, local, is_timed=is_whole, is_repeatable=is_repeatable, was_retried=was_retried)
            try:
                if pick.endpoint:
                    ticket: Ticket | Picked = Ticket(pick.service, pick.key, pick.endpoint, self._id)
                else:
                    ticket = await self.tickets.take(pick, avoid)
                if isinstance(ticket, Picked):
                    attempt.end("timeout" if ticket.is_timeout else None)
                    avoid, refusal = (*avoid, pick.key), refusal or RefusalError("no_route", ticket.reason)
                    continue
                attempt.ticket, attempt.sent_ns = ticket, time.monotonic_ns()
                refusal = await self._try(attempt, client, request, body, first)
            except RefusalError:
                attempt.end(None)
                raise
            finally:
                attempt.end("abandoned" if attempt.is_delivered and is_whole else None)
            if refusal is None:
                return
            avoid, retry = (*avoid, ticket.key), attempt.retry()
            if retry is Retry.OTHER_INSTANCE and self._balancer.may_retry(pick.service):
                was_retried = True
            elif retry is not Retry.REROUTE:
                break
        assert refusal is not None
        raise refusal

    async def _try(
        self, attempt: HttpAttempt, client: Client, request: Routed, body: Body, first: bytes
    ) -> RefusalError | None:
        """Make one attempt. Return its failure, or None."""
        ticket = attempt.ticket
        assert ticket is not None
        try:
            start = request.head_for(base_url(ticket.endpoint)) + first
        except ValueError as error:
            return self._failed(attempt, "refused", ConnectionError(f"has an invalid endpoint: {error}"))
        upstream: Stream | None = self.upstreams.reuse(ticket)
        while True:
            is_reused = upstream is not None
            try:
                upstream = upstream or await self.upstreams.connect(ticket)
            except ConnectionError as error:
                return self._failed(attempt, "refused", error)
            exchange = Exchange(client, request, body, upstream, self._options)
            attempt.is_delivered = True
            try:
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

    def _failed(self, attempt: HttpAttempt, result: Result, error: OSError) -> RefusalError:
        """End an attempt, and return the error for the client."""
        assert attempt.ticket is not None
        why = error.strerror.lower() if error.strerror else str(error)
        if result == "timeout":
            why = f"no response within {self._options.timeout:g} s"
        attempt.end(None if isinstance(error, RelayError) else result, why)
        message = f"instance {attempt.ticket.key} of {attempt.ticket.service!r}: {why}"
        return RefusalError("timeout" if result == "timeout" else "bad_gateway", message)
