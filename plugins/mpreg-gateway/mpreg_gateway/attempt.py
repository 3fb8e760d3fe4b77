"""One attempt of a request, from its pick to the end of its response, as limits and circuit breakers see it."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from msgspec import Struct

from mpreg_client.wire.retries import Failure, Retry, decide_retry
from mpreg_core.units import NS_PER_MS, ns, seconds
from mpreg_gateway.connections.dialer import BaseUrl
from mpreg_gateway.http.exchange import Client, Exchange
from mpreg_gateway.http.http1 import Body, Head
from mpreg_gateway.http.refusal import RefusalError
from mpreg_gateway.http.rewrite import Routed
from mpreg_gateway.hubs.calls import Ticket
from mpreg_gateway.hubs.leases import Leases
from mpreg_gateway.hubs.tickets import Tickets
from mpreg_gateway.hubs.tunnels import RelayError
from mpreg_node import Attempt, Result

IDEMPOTENT = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))

UPLOAD_NS = 50 * NS_PER_MS
"""The limiter does not learn from a request whose upload took longer."""

LATE_SHARE = 0.8
"""A client that leaves after this part of its timeout has timed out."""

SETTLED_NS = ns(10)
"""As at the node: a response has succeeded after this time, and is quiet after a pause of this length."""

PROGRESS_NS = ns(2)
"""Interval at which the node learns that a body still moves."""


class Pending(Struct):
    """A request that arrived at `began_ns`, with the `first` part of its body, which may be the whole.

    For the metrics, it was answered at `answered_ns`, or 0 if it was not, and `code` is that of its error.
    """

    client: Client
    request: Routed
    body: Body
    first: bytes
    is_whole: bool
    began_ns: int
    timeout_ns: int
    answered_ns: int = 0
    code: str = ""
    sent_ns: int = 0
    """When its last attempt began, until the response is complete."""
    held_ns: int = 0
    """When it first found no route."""
    instance: tuple[str, str] = ("", "")
    """The hub and the endpoint of its last attempt."""

    @property
    def waited_ns(self) -> int:
        return time.monotonic_ns() - self.began_ns

    def start_for(self, url: BaseUrl, left_ns: int) -> bytes:
        """Return the first bytes for an instance. Raises `RefusalError`."""
        if left_ns < NS_PER_MS:
            raise RefusalError("timeout", f"the request could not be sent within {seconds(self.timeout_ns):g} s")
        return self.request.head_for(url, left_ns // NS_PER_MS) + self.first


class Attempts(Struct):
    """What the attempts of one port share. `running` are those whose response has begun."""

    tickets: Tickets
    leases: Leases
    budget_ns: Callable[[Pending], int]
    running: dict["HttpAttempt", Ticket] = {}
    broken: set[tuple[str, str]] = set()
    """The instances at which a settled response has broken since the last sweep. Those are one fault."""

    def sweep(self, now_ns: int) -> None:
        """Report the responses that take a while."""
        self.broken.clear()
        self.leases.sweep(seconds(now_ns))
        for attempt in self.running:
            if not attempt.is_quiet:
                attempt.review(now_ns)
        self.tickets.report_streams(((ticket, it.is_quiet) for it, ticket in self.running.items()), seconds(now_ns))


@dataclass(slots=True, eq=False)
class HttpAttempt:
    """An attempt at this node (`local`) and at the hubs of its ticket. It implements `Progress`."""

    shared: Attempts
    local: Attempt
    pending: Pending
    was_retried: bool
    ticket: Ticket
    sent_ns: int
    exchange: Exchange | None = None
    is_delivered: bool = False
    is_last: bool = False
    """True if it timed out, or a part of the response has arrived."""
    verdict: tuple[Result, str] | None = None
    """The result and the message by the response's status."""
    is_opened: bool = False
    """True once the node knows that the response has begun. It only learns of the end of a quick one."""
    first_byte_ns: int = 0
    moved_ns: int = 0
    """When the node last learnt of bytes of the body."""
    is_settled: bool = False
    is_quiet: bool = False

    def retry(self) -> Retry:
        """Return what follows the failure of this attempt. Only the next pick shows if there is another instance."""
        failure = Failure(
            code="unavailable",
            delivered=self.is_delivered,
            idempotent=self.pending.is_whole and self.pending.request.head.method in IDEMPOTENT,
            is_of_route=not self.is_delivered,
            is_last=self.is_last,
            has_others=True,
            was_retried=self.was_retried,
        )
        return decide_retry(failure)

    def on_response(self, head: Head, *, has_body: bool, is_last: bool) -> None:
        """A status of 4xx or 501 blames the request."""
        status, pending = head.status, self.pending
        pending.answered_ns = time.monotonic_ns()
        if status == 429 or (status == 503 and b"retry-after" in head.noted):
            pending.code = "overloaded"
            self.shared.leases.release(self.ticket)
            self.local.end_overloaded()
            return
        result: Result = "ok" if status < 400 else "rejected"
        message = ""
        if status >= 500 and status != 501:
            result, message = "error", f"it responded with {status}"
            pending.code = "handler_failed"
        if is_last:
            self.end(result, message)
            return
        self.verdict, self.shared.running[self] = (result, message), self.ticket
        if has_body:
            self.on_body(is_last=False)
        elif self.ticket.concurrency:  # another request may wait for the slot
            self.open()

    def on_tunnel(self) -> None:
        """Note that a `CONNECT` carries another protocol than HTTP/1, as far as is known."""
        if self.verdict is None:
            self.verdict, self.shared.running[self] = ("ok", ""), self.ticket
            self.pending.answered_ns = time.monotonic_ns()
            self.on_body(is_last=False)

    def on_body(self, *, is_last: bool) -> None:
        if self.verdict is None:
            return
        now_ns = time.monotonic_ns()
        if not self.first_byte_ns:
            self.first_byte_ns, self.is_quiet = now_ns, False
        if is_last:
            self.end(*self.verdict)
        elif not self.moved_ns or now_ns - self.moved_ns >= PROGRESS_NS:
            self.moved_ns = now_ns
            self.open()
            self.local.on_body()

    def open(self) -> None:
        """Tell the node that the response has begun."""
        if not self.is_opened:
            self.is_opened = True
            self.local.on_head(budget_ms=self._budget_ns() // NS_PER_MS)

    def review(self, now_ns: int) -> None:
        """Report a response that is still running. Once it has settled, other hubs only learn of a failure."""
        self.open()
        self.is_quiet = now_ns - (self.moved_ns or self.sent_ns) >= SETTLED_NS
        if not self.is_settled and now_ns - self.sent_ns >= SETTLED_NS:
            if self.verdict is not None and self._take_latency():
                self._report(*self.verdict)
            self.is_settled = True

    def _take_latency(self) -> bool:
        """Let the latency end at the first byte of the body. Return False if it has none, or has waited idly."""
        if is_timed := bool(self.first_byte_ns) and not (self.is_opened and self.local.is_idle()):
            self.pending.answered_ns = self.first_byte_ns
        return is_timed

    def on_cut_off(self, error: OSError) -> None:
        """End a response that has broken off. One that was idle for too long has not failed."""
        if not isinstance(error, TimeoutError):
            self.pending.code = "unavailable"
            self.end(None if isinstance(error, RelayError) else "error", f"its response broke off: {error}")

    def close(self) -> None:
        """End an attempt that has no result yet: its client has left, or its tunnel has ended."""
        if self.verdict is None:
            self.end("abandoned" if self.is_delivered else None)
        elif self.first_byte_ns or self.verdict[0] != "ok":
            self.end(*self.verdict)
        else:  # the instance may hang, or have had no event
            self.pending.answered_ns = 0
            self.end(None)

    def end(self, result: Result | None, message: str = "") -> None:
        """Report the result to the breakers of this node and of the hubs. None says nothing about the instance."""
        local, pending = self.local, self.pending
        if not local.is_open:
            return
        if self.ticket.leases:
            self.shared.leases.release(self.ticket)
        is_news = self.verdict is None or self._end_response(result)
        is_remote = bool(self.ticket.breakers)
        budget_ns, is_late = 0 if result in (None, "refused") else self._budget_ns(), result == "timeout"
        if result == "abandoned" and self.exchange is not None:
            is_late = pending.waited_ns >= LATE_SHARE * budget_ns
            budget_ns, result = budget_ns if is_late else 0, result if pending.is_whole else None
        own = None if is_remote and result == "refused" else result
        if own == "ok" and not budget_ns:  # its latency is that of the upload
            own = "declared"
        local.end(own, message, budget_ms=budget_ns // NS_PER_MS, is_late=is_late)
        if is_remote and is_news and result is not None:
            self._report(result, message)

    def _end_response(self, result: Result | None) -> bool:
        """Return True if other hubs are to learn of the result."""
        ticket = self.shared.running.pop(self)
        if not self.is_settled:
            return self._take_latency() or result != "ok"
        if is_fault := result == "error" and (ticket.service, ticket.key) not in self.shared.broken:
            self.shared.broken.add((ticket.service, ticket.key))
        return is_fault

    def _budget_ns(self) -> int:
        """Return the time that the request had, or 0 if the limiter is not to learn from it."""
        exchange = self.exchange
        if exchange is not None and (self.pending.is_whole or 0 < exchange.uploaded_ns < self.sent_ns + UPLOAD_NS):
            return self.shared.budget_ns(self.pending)
        return 0

    def _report(self, result: Result, message: str) -> None:
        sent_ns = self.sent_ns if self.exchange is None else max(self.sent_ns, self.exchange.uploaded_ns)
        took_ns = max(0, (self.pending.answered_ns or time.monotonic_ns()) - sent_ns)
        self.shared.tickets.report(self.ticket, result, message, took_ns, is_sample=self.local.is_first)
