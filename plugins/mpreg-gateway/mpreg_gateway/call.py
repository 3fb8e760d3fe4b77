"""An HTTP request as a request of the node: its options on the way in, and its response as a result on the way out."""

import time

from msgspec import Struct

from mpreg_core import InvalidInputError, MpregError, NodeApi, ProxyOptions
from mpreg_core.units import NS_PER_MS, NS_PER_S, ns, seconds
from mpreg_gateway.connections.dialer import BaseUrl
from mpreg_gateway.http.balancer_headers import balancer_headers
from mpreg_gateway.http.exchange import Client
from mpreg_gateway.http.http1 import Body, Head
from mpreg_gateway.http.refusal import RefusalError
from mpreg_gateway.http.rewrite import Routed
from mpreg_gateway.options import GatewayOptions
from mpreg_node import ProxiedRequest, Result

IDEMPOTENT = frozenset((b"GET", b"HEAD", b"OPTIONS", b"TRACE", b"PUT", b"DELETE"))
"""RFC 9110, section 9.2.2. Such a request may be repeated if its whole body is at hand."""

NO_OPTIONS = ProxyOptions()

PROGRESS_NS = ns(2)
"""Interval at which the node learns that a body still moves."""

STALLED_NS = ns(0.5)
"""A body that is owed has stalled if its instance was silent for this time, and for most of the attempt."""

SERVICE_ERRORS = {
    "bad_gateway": "unavailable",
    "no_route": "no_route",
    "overloaded": "overloaded",
    "timeout": "timeout",
}
"""The gateway's errors that count as those of the service, with their codes among requests."""


class Call(Struct, eq=False):
    """A request that arrived at `began_ns`, with the `first` part of its body. It implements `Progress`.

    Its client is expected to wait for `patience_ns`. `unreported` has the calls whose response has only a head so far.
    The node learns only of the end of a quick one.
    """

    client: Client
    request: Routed
    body: Body
    first: bytes
    began_ns: int
    timeout_ns: int
    patience_ns: int
    is_repeatable: bool
    unreported: dict[Call, None]
    at_node: ProxiedRequest
    options: GatewayOptions
    """Those of the gateway, with the timeouts of the instance."""
    proxy: ProxyOptions = NO_OPTIONS
    """Those of the instance."""
    frees_slot: bool = False
    """True if the head of the response frees a slot."""
    sent_ns: int = 0
    """When its last attempt began, until the response is complete."""
    is_delivered: bool = False
    was_delivered: bool = False
    """True if an earlier attempt has reached its instance."""
    verdict: tuple[Result, str, str] | None = None
    """The result, the message and the code by the response's status."""
    moved_ns: int = 0
    """When the node last learnt of bytes of the body."""
    response: Head | None = None
    silent_ns: int = 0
    """Since when the gateway waits for the instance to go on with the body. 0 if it does not."""

    @property
    def waited_ns(self) -> int:
        return time.monotonic_ns() - self.began_ns

    def head_for(self, url: BaseUrl, left_ns: int) -> bytes:
        """Return the head for an instance. Raises `RefusalError`."""
        if left_ns < NS_PER_MS:
            raise RefusalError("timeout", f"the request could not be sent within {seconds(self.timeout_ns):g} s")
        return self.request.head_for(url, left_ns // NS_PER_MS, rewrites_host=self.proxy.rewrite_host)

    def on_uploaded(self) -> None:
        self.at_node.on_uploaded()

    def on_response(self, head: Head, *, has_body: bool, is_last: bool) -> None:
        """A status of 4xx or 501 blames the request."""
        status, self.response = head.status, head
        if status == 429 or (status == 503 and (b"retry-after" in head.noted or self.proxy.busy_on_503)):
            self.at_node.end("rejected", code="overloaded")
            return
        if status >= 500 and status != 501:
            self.verdict = "error", f"it responded with {status}", "handler_failed"
        else:
            self.verdict = "ok" if status < 400 else "rejected", "", ""
        if is_last or has_body:
            self.on_body(is_last=is_last)
        elif self.frees_slot:
            self.at_node.on_response(has_body=False)
        else:
            self.unreported[self] = None

    def on_tunnel(self) -> None:
        """Note that a `CONNECT` carries another protocol than HTTP/1, as far as is known."""
        if self.verdict is None:
            self.verdict = "ok", "", ""
            self.on_body(is_last=False)

    def on_body(self, *, is_last: bool) -> None:
        if self.verdict is None:
            return
        if is_last:
            self.at_node.end(self.verdict[0], self.verdict[1], code=self.verdict[2])
            return
        now_ns = time.monotonic_ns()
        self.silent_ns = self.silent_ns and now_ns
        if now_ns - self.moved_ns >= PROGRESS_NS or not self.moved_ns:
            self.moved_ns = now_ns
            self.at_node.on_response(has_body=True)

    def on_waiting(self, *, is_for_instance: bool) -> None:
        self.silent_ns = time.monotonic_ns() if is_for_instance else 0

    def close(self, late_ns: int) -> None:
        """End a call whose client or tunnel is gone. `late_ns` is the client's timeout if that is up, and else 0."""
        if self.verdict is None:
            self.at_node.end("abandoned" if self.is_delivered else None, timeout_s=seconds(late_ns))
        elif self.verdict[0] != "ok":
            self.on_body(is_last=True)
        elif not self.moved_ns:
            self.at_node.on_response(has_body=False)
            self.at_node.end("abandoned" if self._awaits_body() else None)
        elif self._awaits_body() and self._has_stalled():
            self.at_node.end("error", "its response stalled", code="timeout")
        else:
            self.on_body(is_last=True)

    def _awaits_body(self) -> bool:
        """Return True if the instance owes bytes.

        A body without a length may be a stream or a long poll, so only the instance can say how long it may pause.
        """
        if self.response is None or not (self.silent_ns and self.body.is_complete):
            return False
        if self.response.length > 0:
            return True
        is_event_stream = (self.response.header("content-type") or "").lower().startswith("text/event-stream")
        pause_s = self.proxy.response_timeout
        return pause_s is not None and not is_event_stream and time.monotonic_ns() - self.silent_ns >= ns(pause_s)

    def _has_stalled(self) -> bool:
        return time.monotonic_ns() - self.silent_ns >= max(STALLED_NS, self.silent_ns - self.sent_ns)


def admit(
    node: NodeApi,
    client: Client,
    request: Routed,
    timeout_ns: int,
    patience_ns: int,
    keep_alive_s: float,
    *,
    is_whole: bool,
    is_repeatable: bool,
) -> ProxiedRequest:
    """Hand a request to the node. Raises `RefusalError`."""
    try:
        return ProxiedRequest(
            node,
            "gateway",
            request.service,
            client.peer[0],
            timeout_ns / NS_PER_S,
            patience_s=patience_ns / NS_PER_S if patience_ns < timeout_ns else None,
            priority=request.priority,
            headers=balancer_headers(request, client.tunnel),
            tags=request.tags,
            key=request.key,
            idempotent=is_repeatable,
            wait_for_ready=request.wait_for_ready,
            has_upload=not is_whole,
            keep_alive_s=keep_alive_s,
            identity=None if client.permit is None else client.permit.access.principal,
            size=max(0, request.head.length),
        )
    except InvalidInputError as error:
        raise RefusalError("malformed", error.message) from None


def refusal_of(error: MpregError, *, is_draining: bool) -> RefusalError:
    """Return the error of a request that has found no instance, for its client."""
    if error.code == "overloaded":
        return RefusalError("overloaded", error.message, retry_after_s=error.retry_after_s or 1.0)
    if error.code == "forbidden":
        return RefusalError("forbidden", error.message)
    if is_draining:
        return RefusalError("unavailable", "this node is draining: use the gateway of another")
    return RefusalError("unavailable" if error.code == "unavailable" else "no_route", error.message)
