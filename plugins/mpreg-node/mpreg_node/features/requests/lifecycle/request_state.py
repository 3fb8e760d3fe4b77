"""State of a request at a node: its attempts and its outcome.

`mpreg_client/calls/states.py` has the states and their transitions. A request that is `sent` has one attempt, at a
local handler or a next hop, or two if it is a hedged request (Dean and Barroso 2013, "The Tail at Scale").

An attempt is open until it returns the reply or fails: the next hop refuses the request or is lost, or no handler
started. Two rules follow:

- The first reply wins, and only the failure of the last open attempt causes a retry (`decide_retry`).
- `in_doubt` is set by the first attempt in which a handler may have started, and stays set. So an error is definite
  only if no attempt can have taken effect. Each `Ending` says whether that is certain.
"""

from collections.abc import Callable
from typing import Protocol

from msgspec import Struct, field, structs

from mpreg_client.calls.states import TRANSITIONS, CallState
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.outcomes import NO_WAY, REFUSED, UNSUPPORTED, Ending
from mpreg_client.wire.retries import Failure, is_refusal
from mpreg_core.ids import NodeId
from mpreg_core.limits import ERROR_CHARACTERS_MAX, HOPS_MAX
from mpreg_core.names import INTERNAL, Endpoint
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.search import Search
from mpreg_node.features.requests.capacity.waiters import Waiter
from mpreg_node.features.requests.health.breakers import Backend, Caller
from mpreg_node.features.requests.lifecycle.attempt import Attempt, ConnectedClient
from mpreg_node.features.requests.lifecycle.frames import FlowKey, ReplyFrame, Waypoint
from mpreg_node.features.requests.routing.locator import Candidate
from mpreg_node.features.requests.streams.open_attempts import OpenAttempt


class EarlierErrors(Struct):
    """The failures of a request so far. They decide its error if no attempt succeeds."""

    in_doubt: str = ""
    """Of the first attempt that may have run a handler. Never cleared."""
    of_handler: ReplyFrame | None = None
    """Of the first handler, kept while another instance is tried."""
    no_route: str = ""
    """The reason for the last hold."""
    unsupported: str = ""
    """About the last hub whose plugin cannot deliver the request's headers. It explains a lack of other routes."""


class StreamTimes(Struct):
    """The times of a request that an instance has accepted."""

    heard_ns: int
    """When the last part came from the instance."""
    accepted_ns: int
    first_item_ns: int | None = None
    opened: OpenAttempt | None = None

    @property
    def answered_ns(self) -> int:
        """The end of its latency: the first item, or for an idle stream or an upload, the acceptance."""
        is_idle = self.opened is not None and self.opened.timing == "idle"
        return self.accepted_ns if is_idle or self.first_item_ns is None else self.first_item_ns


class Proxy(Protocol):
    """The carrier of a request whose bytes do not pass this node. `proxies/__init__.py` follows such a request."""

    def attempt_at(self, candidate: Candidate) -> Attempt | str:
        """Return an attempt that has not begun yet, or why the candidate has no route."""

    def carry(self) -> None:
        """Carry out the attempt, which has begun now."""

    def may_hold(self) -> bool:
        """Return True if the request may wait for a route."""

    def finish(self, error: ReplyFrame) -> None:
        """Take the error that has ended the request."""


class PendingRequest(Struct):
    """A request in flight at this node. Times are on the monotonic clock.

    The reply goes to its `proxy`, or else to a `client`, the callback `answer`, or the `previous` hop.
    """

    id: str
    flow: FlowKey
    envelope: RequestEnvelope
    path: tuple[NodeId, ...]
    """The visited nodes, this one last."""
    started_ns: int
    deadline_ns: int
    idempotent: bool = False
    hedge_ms: int = 0
    """Hedge delay. 0 if the request is not hedged, or the hedge is spent."""
    host: str = ""
    """Source host, for admission control. Empty for this node's own program."""
    client: ConnectedClient | None = None
    number: int = 0
    """The number that the `client` gave the request."""
    wait_for_ready: bool = False
    """True if this is its first node, and holds it while its service has no instance."""
    answer: Callable[[Outcome], None] | None = None
    previous: NodeId | None = None
    endpoint: Endpoint | None = None
    """Remote end of the connection on which `previous` sent it."""

    # as in `RequestFrame`
    hops_left: int = HOPS_MAX
    is_hedge: bool = False
    is_retry: bool = False
    is_shortcut: bool = False
    route: tuple[Waypoint, ...] = ()
    may_spill: bool = False
    failed_at: NodeId = ""
    queued_ms: int = 0
    return_ms: int = 0
    transit_ms: int = 0

    state: CallState = "routing"
    sample: Caller | None = None
    """The caller, while the outcomes are a fair sample for outlier detection."""
    is_indexed: bool = False
    """True once admission control has given it a timer, and counts it for its host."""
    attempts: tuple[Attempt, ...] = ()
    """Open attempts: none while held, two while hedged."""
    waiter: Waiter | None = None
    """While queued: its place in the queue of its service."""
    hedge_ns: int = 0
    """When to send the hedged request."""
    search: Search = field(default_factory=Search)
    errors: EarlierErrors = field(default_factory=EarlierErrors)
    stream: StreamTimes | None = None
    """Set from the state `open` on."""
    proxy: Proxy | None = None
    size: int = 0
    """The bytes of a body that is not in the `envelope`."""
    is_surplus: bool = False
    """True for a far claim that has nearer instances. Its slot would be idle for two round trips."""

    @property
    def is_from_shortcut(self) -> bool:
        """True if a client of another hub has sent it here."""
        return self.previous is None and self.flow.hub is not None

    def has_choice(self, backend: Backend | None, *, expects_others: bool = False) -> bool:
        """Return True if the request may go elsewhere, rather than wait long for this backend."""
        if self.may_spill:
            return True
        has_others = backend is not None and (len(backend.service.backends) > 1 or self.shares_slots_with(backend))
        return (has_others or expects_others) and self.flow.instance is None and not self.search.insists

    def shares_slots_with(self, hub: Backend | None) -> bool:
        """Return True if other requests of this node's proxies have slots at a hub, which they may pass on to it."""
        is_own = self.flow.is_proxied and self.previous is None
        return is_own and hub is not None and hub.shared_limit == "lent" and hub.in_flight > len(self.attempts)

    def may_return(self, backend: Backend | None) -> bool:
        """Return True if it may go to a `busy` backend again. A node without a choice passes the refusal on instead."""
        if backend is None:
            return self.previous is None and not self.may_spill
        return self.flow.hub is None or self.has_choice(backend)

    def waited_ms(self, now_ns: int) -> int:
        """Return `queued_ms` for the next hop."""
        return (
            self.queued_ms
            if self.search.spillover is None
            else self.queued_ms + 1 + (now_ns - self.started_ns) // NS_PER_MS
        )

    def hold(self, reason: str) -> None:
        """Wait for a route."""
        self.state, self.errors.no_route = TRANSITIONS[self.state]["hold"], reason

    def search_again(self) -> None:
        """Leave a hold or a queue, or go on after the last open attempt."""
        self.state, self.waiter, self.attempts = TRANSITIONS[self.state]["search"], None, ()
        self.stream = None

    def latency_ns(self, now_ns: int) -> int:
        """Return the latency of a request that ends now. A long stream is not a slow one."""
        return (now_ns if self.stream is None else self.stream.answered_ns) - self.started_ns

    def bounces(self, reply: ReplyFrame) -> bool:
        """Return True if the reply only sends the client back to its own hub, so that it is no outcome yet."""
        return self.is_from_shortcut and bool(reply.code) and is_refusal(reply.code, delivered=reply.delivered)

    def failure(self, attempt: Attempt, error: ReplyFrame, now_ns: int, *, is_of_route: bool) -> Failure:
        """Describe the failure of an open attempt for `decide_retry`."""
        backend, flow = attempt.backend, self.flow
        is_from_target = error.where == flow.node and flow.service.startswith(INTERNAL)  # no other node can serve it
        has_others = backend is not None and len(backend.service.backends) > 1 and flow.instance is None
        return Failure(
            code=error.effective_code,
            delivered=error.delivered,
            idempotent=self.idempotent,
            is_of_route=is_of_route,
            is_in_doubt=bool(self.errors.in_doubt),
            is_last=now_ns >= self.deadline_ns or is_from_target,
            is_hedged=len(self.attempts) > 1,
            is_balanced=backend is not None,
            has_others=has_others or flow.is_proxied,  # no other hub retries for a proxy
            was_retried=error.was_retried or self.is_retry,
            has_spilled=self.search.has_spilled and error.shed != "busy" and (not error.shed or self.search.insists),
            is_shortcut=attempt.shortcut is not None,
            tree_has_others=attempt.shortcut is not None and attempt.shortcut[0].has_others,
        )

    def close(self, attempt: Attempt, reply: ReplyFrame) -> bool:
        """Remove an attempt that has failed. Return True if no attempt remains open."""
        if reply.code == UNSUPPORTED.code and not reply.delivered:
            self.errors.unsupported = reply.message
        if reply.delivered and not self.errors.in_doubt:
            self.errors.in_doubt = reply.message or reply.code
        self.attempts = tuple([each for each in self.attempts if each is not attempt])
        if not self.attempts:
            self.search_again()
        return not self.attempts

    def attempt_to(self, node: NodeId) -> Attempt | None:
        for attempt in self.attempts:
            if attempt.to == node:
                return attempt
        return None

    def refusal(self, where: NodeId, ending: Ending, message: str, retry_after_ms: int = 0) -> ReplyFrame:
        """Return an error reply to this request from the node `where`."""
        return refusal(self.id, self.path, where, ending, message, retry_after_ms)

    def refused(self, where: NodeId, reason: str, *, is_temporary: bool) -> ReplyFrame:
        """Return the reply to this request if a balancer has refused it."""
        return structs.replace(self.refusal(where, NO_WAY if is_temporary else REFUSED, reason), is_refused=True)


def refusal(
    request_id: str, path: tuple[NodeId, ...], where: NodeId, ending: Ending, message: str, retry_after_ms: int = 0
) -> ReplyFrame:
    """Return an error reply. The message is truncated to fit the frame."""
    return ReplyFrame(
        id=request_id,
        code=ending.code,
        payload=b"",
        where=where,
        path=path,
        message=message[:ERROR_CHARACTERS_MAX],
        delivered=ending.delivered,
        retry_after_ms=retry_after_ms or ending.retry_after_ms,
    )


class Outcome(Struct, frozen=True):
    """Result for a local caller: the reply and the total duration."""

    reply: ReplyFrame
    duration_ns: int
