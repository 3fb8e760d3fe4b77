"""Request lifecycle at a node: admission, forwarding, retries, hedging, cancellation and replies.

`request_state.py` describes the state of one request. Every request has a deadline, until its instance accepts it as a
stream (`streams/relay.py`).

Each node decrements the hop limit, subtracts its own time from the budget and appends itself to `path`. It never
forwards to a node in `path` or to one that it has tried, whatever the router says, so a faulty router cannot cause a
loop. If a route has just disappeared, the request is held until there is a new one (`routing/route_waits.py`).
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from typing import Any

from msgspec import structs

from mpreg_client.wire import outcomes
from mpreg_client.wire.error_details import details_of
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.parts import INTERRUPTED
from mpreg_client.wire.reasons import Reason
from mpreg_client.wire.retries import Retry, decide_retry
from mpreg_client.wire.selectors import Selector
from mpreg_client.wire.services import NEVER_REPEATED, UNCOUNTED, WAITS
from mpreg_core.contracts.events import MemberChanged
from mpreg_core.frames.codec import Envelope, MessageDecoder
from mpreg_core.ids import NodeId, PoolTier
from mpreg_core.limits import DEDUPE_BYTES_MAX, DEDUPE_IDS_MAX, ERROR_CHARACTERS_MAX, HOPS_MAX, REQUEST_TIMEOUT_S_MAX
from mpreg_core.names import INTERNAL, Endpoint
from mpreg_core.units import NS_PER_MS, ns
from mpreg_node.features.requests.capacity.limiter import retry_after_ms
from mpreg_node.features.requests.capacity.scheduler import Scheduler
from mpreg_node.features.requests.health.breakers import Result
from mpreg_node.features.requests.lifecycle.admission import AdmissionControl
from mpreg_node.features.requests.lifecycle.attempt import HERE, Attempt, ConnectedClient
from mpreg_node.features.requests.lifecycle.dispatcher import Dispatcher
from mpreg_node.features.requests.lifecycle.frames import (
    CancelFrame,
    FlowKey,
    PartFrame,
    ReplyFrame,
    RequestFrame,
    RoomFrame,
    RouteFound,
    RouteQuery,
)
from mpreg_node.features.requests.lifecycle.replies import deliver_reply, no_room, send_back, size_of
from mpreg_node.features.requests.lifecycle.request_log import SAMPLED, SLOW_NS, RequestLog
from mpreg_node.features.requests.lifecycle.request_state import Outcome, PendingRequest
from mpreg_node.features.requests.lifecycle.suggestions import Suggestions
from mpreg_node.features.requests.routing.hold_policy import LOST_NS, HoldPolicy
from mpreg_node.features.requests.routing.locator import Locator
from mpreg_node.features.requests.routing.route_waits import RouteWaits
from mpreg_node.features.requests.routing.shortcut_paths import PROBE, SourceRoute
from mpreg_node.features.requests.routing.shortcuts import Shortcuts
from mpreg_node.features.requests.routing.subsets import Selection
from mpreg_node.features.requests.streams.relay import PartRelay
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.channels import REQUEST_CHANNEL

REQUESTS = Channel(REQUEST_CHANNEL, ("routing",))

BUDGET_MS_MAX = ns(REQUEST_TIMEOUT_S_MAX) // NS_PER_MS
"""Upper bound on the time budget that a client or a previous hop can claim."""

JITTER_NS = 20 * NS_PER_MS
"""Margin within which the deadlines of two hops count as the same."""

HOP_RESERVE_NS = 2 * NS_PER_MS
"""Subtracted at each hop, so that a `timeout` reply arrives before the caller gives up."""

ROUTE_ERRORS = frozenset(("no_route", "overloaded", "unavailable", "timeout", "wire"))
"""Errors that blame the route, unless a handler raised them."""

OLDEST_SEEN = 16


class Requests(Feature):
    """The requests in flight at this node. `clients` are those that serve, by the key of their instances.

    `on_ignored_reply` gets the sender and the id of a cancellation that has crossed the reply.
    """

    def __init__(
        self,
        state: NodeState,
        locator: Locator,
        hold_policy: HoldPolicy,
        suggestions: Suggestions,
        clients: Mapping[str, ConnectedClient],
    ) -> None:
        self._state = state
        self.locator = locator
        self._breakers = locator.planner.breakers
        self.admission = AdmissionControl(self.on_deadline)
        self._pending = self.admission.pending
        self.hold_policy = hold_policy
        self._suggestions = suggestions
        self._id_prefix = f"{state.id}/{state.settings.started_ms:x}/"
        self._number = 0
        self.on_ignored_reply: Callable[[NodeId, str], None] = lambda source, request_id: None
        self.log = RequestLog(state)
        self.shortcuts = Shortcuts(state, locator, self._on_path_lost)
        self.scheduler = scheduler = Scheduler(state, locator)
        self.waits = RouteWaits(state, hold_policy, scheduler, self.admission, self._dispatch_again, self._finish)
        self.dispatcher = Dispatcher(
            state, locator, clients, scheduler, self.waits, self.shortcuts, self.admission, self._dispatch_again,
            self._finish,
        )  # fmt: skip
        notices = scheduler.notices
        # Replies of local handlers, for deduplication: a request that is repeated before its deadline runs once.
        self.answered: BoundedCache[str, ReplyFrame] = BoundedCache(DEDUPE_IDS_MAX, DEDUPE_BYTES_MAX)
        self.parts = PartRelay(state, self.admission, locator.planner, self._finish)
        self.timed = (
            self.admission,
            *locator.planner.timed,
            self.shortcuts.paths,
            *self.parts.timed,
            self.waits.parked.timers,
            notices.timers,
        )
        self.frames = {
            REQUESTS: {
                RequestFrame: self.on_request,
                ReplyFrame: lambda source, _, reply: self.on_reply(source, reply),
                CancelFrame: lambda source, _, cancel: self.on_cancel(source, cancel),
                PartFrame: self.parts.on_frame,
                RoomFrame: lambda source, _, notice: notices.on_notice(source, notice),
                RouteQuery: lambda source, _, query: self.shortcuts.queries.on_query(source, query),
                RouteFound: lambda source, _, found: self.shortcuts.queries.on_found(found),
            }
        }
        self.events = {MemberChanged: self._on_member}

    def __len__(self) -> int:
        return len(self._pending)

    @property
    def running(self) -> int:
        """The number of handlers running at this node."""
        return sum(1 for pending in self.admission if pending.attempt_to(HERE) and pending.proxy is None)

    def ask(
        self,
        answer: Callable[[Outcome], None],
        service: str,
        payload: bytes,
        timeout_ns: int,
        *,
        idempotent: bool = False,
        node: NodeId | None = None,
        cluster: str | None = None,
        climb: PoolTier | None = None,
        hedge_ns: int = 0,
        host: str = "",
        selector: Selector | None = None,
        wait_for_ready: bool = False,
        **envelope: Any,
    ) -> str:
        """Start a request of a local caller, and return its id for `cancel`. `answer` gets the outcome in time.

        `cluster` names an instance. An idempotent request without a reply after `hedge_ns` (0 is never) is hedged, and
        the first reply wins. `envelope` sets fields of `RequestEnvelope`. `host` is that of its `client`.
        """
        state, sent = self._state, RequestEnvelope(payload, timeout_ns // NS_PER_MS, **envelope)
        selection = None if selector is None else Selection.of(selector)
        pending = PendingRequest(
            self.new_id(),
            FlowKey(service, node=node, instance=cluster, climb=climb, is_own=not sent.client, selection=selection),
            sent,
            path=(state.id,),
            started_ns=state.now_ns,
            deadline_ns=state.now_ns + timeout_ns,
            idempotent=bool(idempotent),  # the next hop would drop a frame with any other type
            hedge_ms=hedge_ns // NS_PER_MS,
            host=host,
            wait_for_ready=wait_for_ready,
            answer=answer,
        )
        self.admit(pending)
        return pending.id

    def new_id(self) -> str:
        """Return the id for a request that begins at this node."""
        self._number += 1
        return f"{self._id_prefix}{self._number:x}"

    def client_of(self, request_id: str) -> ConnectedClient | None:
        """Return the client that waits for a request here."""
        pending = self._pending.get(request_id)
        return None if pending is None else pending.client

    def admit(self, pending: PendingRequest) -> None:
        """Admit a request and dispatch it. Every request enters here."""
        if pending.id in self._pending:  # a member guessed the next id of this node
            self._cancel(self._pending[pending.id])
        if why := self.admission.enter(pending):
            error = self._count_shed(pending, self._overloaded(pending, why))
            deliver_reply(self._state, pending, self.log.add(pending, error, len(self)))
            return
        if pending.hedge_ms and not pending.idempotent:
            pending.hedge_ms = 0
        if (refusal := self.dispatcher.dispatch(pending)) is not None and not self.waits.hold(pending, refusal):
            self._finish(pending, refusal)

    def _dispatch_again(self, pending: PendingRequest) -> None:
        """Dispatch a request that was held, or has left a queue."""
        if pending.deadline_ns <= self._state.now_ns:
            self._time_out(pending)
        elif (refusal := self.dispatcher.dispatch(pending)) is not None and not self.waits.hold(pending, refusal):
            self._finish(pending, pending.errors.of_handler or refusal)

    def flush(self, service: str, key: str) -> None:
        """Pass its queue to a program that is about to withdraw a service. Its own slots keep its `concurrency`."""
        if (backend := self._breakers.find(service, key)) is not None:
            self._breakers.queues.services[service].flush(backend.limiter)

    def is_open(self, request_id: str) -> bool:
        """Return True until the request has ended."""
        return request_id in self._pending

    def cancel(self, request_id: str) -> None:
        """Cancel a request of a local caller and its attempts. It may have taken effect."""
        pending = self._pending.get(request_id)
        if pending is not None:
            if pending.flow.service not in UNCOUNTED:
                self._state.count("mpreg_requests_total", outcome="cancelled")
            self._cancel(pending)

    def abort(self, pending: PendingRequest, ending: outcomes.Ending) -> None:
        """Cancel a request, and give its caller an error."""
        self._cancel(pending)
        deliver_reply(self._state, pending, pending.refusal(self._state.id, ending, ending.when))

    def on_cancel(self, source: NodeId, cancel: CancelFrame) -> None:
        """Handle a cancellation. Only the request's previous hop may send it.

        That hop also cancels when it times out. A request that is about to time out here does, so that breakers see it.
        """
        pending = self._pending.get(cancel.id)
        if pending is None or pending.previous != source:
            self.on_ignored_reply(source, cancel.id)
            return
        if pending.stream is not None or pending.deadline_ns > self._state.now_ns + JITTER_NS:
            if pending.envelope.trace and not pending.envelope.credit:  # for `mpreg trace`
                error = pending.refusal(self._state.id, outcomes.NO_ANSWER, f"{source} stopped waiting for the reply")
                self.log.add(pending, error, len(self))
            self._cancel(pending)

    def on_closed(self, source: Endpoint) -> None:
        """Cancel the streams of a node's own program, whose connection has ended. If it lives, it resumes them."""
        for pending in self.parts.of_program_at(source):
            self.dispatcher.cancel(pending.attempts[0])
            self.parts.interrupt(pending.id)

    def _cancel(self, pending: PendingRequest) -> None:
        self.admission.leave(pending)
        if pending.waiter is not None:
            self._breakers.queues.cancel(pending.waiter)
        for attempt in pending.attempts:
            attempt.end(self._breakers, pending.sample, "abandoned")
            self.dispatcher.cancel(attempt)

    def on_request(self, source: NodeId, endpoint: Endpoint, frame: RequestFrame) -> None:
        """Handle a request from the previous hop."""
        state = self._state
        answered = self.answered.get(state.now_ns, frame.id)
        if frame.service == PROBE and not frame.route:
            answered = ReplyFrame(id=frame.id, code="", payload=frame.payload, where=state.id, path=())
        if answered is not None and frame.failed_at != state.id:
            send_back(self._state, source, endpoint, answered)
            return
        known = self._pending.get(frame.id)
        if known is not None and self._is_repeated(known, source, frame):
            if not frame.is_shortcut:  # else its retry has overtaken it
                known.previous, known.endpoint = source, endpoint
            return
        budget_ns = (frame.budget_ms if frame.budget_ms < BUDGET_MS_MAX else BUDGET_MS_MAX) * NS_PER_MS - HOP_RESERVE_NS
        pending = PendingRequest(
            frame.id,
            frame.flow(),
            frame.envelope(),
            path=(*frame.path, state.id),
            started_ns=state.now_ns,
            deadline_ns=state.now_ns + budget_ns,
            idempotent=frame.idempotent,
            hedge_ms=frame.hedge_ms,
            host=endpoint.host,
            previous=source,
            endpoint=endpoint,
            hops_left=(frame.hops_left if frame.hops_left < HOPS_MAX else HOPS_MAX) - 1,
            is_hedge=frame.is_hedge,
            is_shortcut=frame.is_shortcut,
            route=frame.route,
            may_spill=frame.may_spill,
            queued_ms=frame.queued_ms,
            return_ms=frame.return_ms,
            transit_ms=frame.transit_ms if frame.transit_ms < BUDGET_MS_MAX else BUDGET_MS_MAX,
            wait_for_ready=frame.wait_for_ready,
        )
        if frame.is_retry:
            pending.is_retry, pending.failed_at = True, frame.failed_at
        if known is not None or state.id in frame.path:
            refused = outcomes.NO_WAY, "routing loop: the request already passed this node"
        elif frame.hops_left <= 0:
            refused = outcomes.HOPS_SPENT, "the request exceeded its hop limit"
        elif budget_ns <= 0:
            refused = outcomes.TIME_SPENT, "the request's deadline expired in transit"
        else:
            self.admit(pending)
            return
        deliver_reply(state, pending, pending.refusal(state.id, *refused))

    def _is_repeated(self, known: PendingRequest, source: NodeId, frame: RequestFrame) -> bool:
        """Return True if a request in flight arrived again because its return path was lost. It must not run twice.

        That excludes a routing loop, and a hedged request, which must reach another instance.
        """
        if known.previous is None or self._state.id in frame.path:
            return False
        return known.previous == source or not frame.is_hedge

    def on_reply(self, source: NodeId, reply: ReplyFrame) -> None:
        """Handle a reply. It counts only from a node with an open attempt."""
        pending = self._pending.get(reply.id)
        attempt = pending.attempt_to(source) if pending is not None else None
        if pending is None or attempt is None:
            if reply.id.startswith(PROBE):
                self.shortcuts.paths.on_reply(reply)
            else:
                self._state.count("mpreg_replies_unexpected_total")
            return
        route_error = "" if reply.is_from_handler else reply.code
        if (
            route_error
            and reply.reason is Reason.RETURNED
            and not reply.delivered
            and self._take_back(pending, attempt)
        ):
            return
        if attempt.shortcut is not None:
            self._report_to_flow(pending, attempt, reply)
            attempt.shortcut[1].path.is_heard = True
        elif not (pending.failed_at or attempt.is_accepted):  # neither says anything about the route
            self._report_to_router(
                attempt,
                ok=bool(reply.shed or reply.is_refused) or route_error not in ("no_route", "timeout", "overloaded"),
            )
        if not reply.code:
            attempt.end(self._breakers, pending.sample, "ok")
        elif self._fail(pending, attempt, reply, attempt.result_of(reply), is_of_route=route_error in ROUTE_ERRORS):
            return
        self._finish(pending, reply, attempt)

    def _take_back(self, pending: PendingRequest, attempt: Attempt) -> bool:
        """Serve a request that the hub has returned. It may go to the hub once more, if there is no room here."""
        selection = pending.flow.selection
        if selection is None or selection.is_returned or len(pending.attempts) > 1 or attempt.is_accepted:
            return False
        attempt.end(self._breakers, pending.sample, None)
        pending.flow = structs.replace(pending.flow, selection=structs.replace(selection, is_returned=True))
        self.scheduler.on_returned(pending, attempt.to)
        pending.search_again()
        self._dispatch_again(pending)
        return True

    def on_handled(
        self,
        call: str,
        code: str,
        payload: bytes,
        message: str,
        *,
        delivered: bool = True,
        client: str = "",
        headers: bytes = b"",
    ) -> None:
        """Handle the result of a local instance: an empty code, or an error. If not `delivered`, it did nothing.

        If a `client` refused the call, or was lost with it, another one may take it, here or elsewhere.
        """
        pending = self._pending.get(call)
        if pending is None or not pending.attempts or (attempt := pending.attempts[-1]).to != HERE:
            return  # the request has ended, or is elsewhere: no attempt follows one that is open here
        reply = ReplyFrame(call, code, payload, self._state.id, pending.path, message, delivered, 0, attempt.instance)
        if headers:
            reply = structs.replace(reply, headers=headers)
        if code or client:
            details = details_of(payload)
            reply = structs.replace(reply, retry_after_ms=details.retry_after_ms, was_retried=details.was_retried)
            if delivered and not (client or attempt.is_to_application or pending.flow.service.startswith(INTERNAL)):
                reply = structs.replace(reply, is_from_handler=True)
            if code == outcomes.FULL.code and not delivered and attempt.backend is not None:
                wait_ms = reply.retry_after_ms or retry_after_ms(attempt.backend.latency_ns)
                reply = structs.replace(reply, shed="full", retry_after_ms=wait_ms)
            is_of_route = bool(client) or (not delivered and code in ROUTE_ERRORS)
            if self._fail(pending, attempt, reply, attempt.result_of(reply), is_of_route=is_of_route):
                return
        else:
            attempt.end(self._breakers, pending.sample, "ok")
        if pending.previous is not None and delivered and pending.flow.service not in NEVER_REPEATED:
            self.answered.keep(self._state.now_ns, call, reply, pending.deadline_ns, size_of(reply))
        self._finish(pending, reply, attempt)
        if attempt.backend is not None and not attempt.backend.room:  # its slot does not wait for a timer
            attempt.backend.limiter.queue.drain()

    # the attempts of proxies

    def on_proxy_failure(
        self, pending: PendingRequest, error: ReplyFrame, result: Result | None, *, is_of_route: bool
    ) -> None:
        """End the attempt of a proxied request, and retry, hold or finish it."""
        if not self._fail(pending, pending.attempts[0], error, result, is_of_route=is_of_route):
            self._finish(pending, error)

    def redirect(self, pending: PendingRequest) -> None:
        """End the attempt of a proxied request that has found no slot behind a hub, and dispatch it again."""
        pending.attempts[0].end(self._breakers, None, None)
        pending.search_again()
        self._dispatch_again(pending)

    def release(self, pending: PendingRequest, *, was_served: bool) -> None:
        """End a proxied request. Its proxy ends the attempt."""
        self.admission.leave(pending)
        if pending.waiter is not None:
            self._breakers.queues.cancel(pending.waiter)
        if was_served:
            self.hold_policy.on_served(pending.flow)

    # failures

    def _on_path_lost(self, path: SourceRoute) -> None:
        """Retry the idempotent requests on the path of a shortcut. The others may still get a reply."""
        for pending, attempt in self._remote_attempts():
            if attempt.shortcut is None or attempt.shortcut[1].path is not path:
                continue
            if attempt.is_accepted:
                self.parts.interrupt(pending.id)
            elif pending.idempotent:
                self.dispatcher.cancel(attempt)  # the request may still arrive, and a relay may still wait for it
                self._lose(pending, attempt, "does not respond")

    def on_unreachable(self, endpoint: Endpoint) -> None:
        """Fail the attempts sent to an unreachable routing port. They may have been delivered."""
        for pending, attempt in self._remote_attempts():
            if self._went_to(attempt, endpoint):
                self._lose(pending, attempt, "cannot be reached")
        self.shortcuts.paths.on_unreachable(endpoint, self._state.troubles.get(endpoint, "the connection broke"))

    def _went_to(self, attempt: Attempt, endpoint: Endpoint) -> bool:
        return attempt.endpoint == endpoint or self._state.is_routed_at(attempt.to, endpoint)

    def on_unsent(self, to: Endpoint, envelope: Envelope, why: str) -> None:
        """Handle a frame that was not sent: retry a request, or replace a reply by a short error."""
        message = _sent.decode(envelope.body) if envelope.channel == REQUEST_CHANNEL else None
        if isinstance(message, ReplyFrame):
            if message.payload and not why:  # a short refusal may find room
                self._state.send((to,), REQUEST_CHANNEL, "routing", no_room(message.id, self._state.id))
            elif why:
                self._state.count("mpreg_replies_lost_total")
        elif isinstance(message, RequestFrame) and (pending := self._pending.get(message.id)) is not None:
            for attempt in pending.attempts:
                if self._went_to(attempt, to):
                    self._fail(pending, attempt, self._unsent(pending, attempt, why))

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        if event.change in ("failed", "left"):
            self.on_gone(event.member.id)

    def on_gone(self, node: NodeId) -> None:
        """Retry the idempotent requests sent to a member that failed or left. The others may still get a reply."""
        self.hold_policy.on_gone(node)
        for pending, attempt in self._remote_attempts():
            if attempt.to == node and (pending.idempotent or attempt.is_accepted):
                self._lose(pending, attempt, "is gone")

    def _remote_attempts(self) -> Iterator[tuple[PendingRequest, Attempt]]:
        """Yield the attempts at other nodes that are open now. The caller may end requests meanwhile."""
        sent = (pending for pending in self.admission if pending.proxy is None)
        found = [(pending, attempt) for pending in sent for attempt in pending.attempts if attempt.to != HERE]
        return ((pending, attempt) for pending, attempt in found if pending.id in self._pending)

    def _lose(self, pending: PendingRequest, attempt: Attempt, why: str) -> None:
        if attempt.is_accepted:
            self.parts.interrupt(pending.id, attempt.to)
            return
        self._report_to_router(attempt, ok=False)
        message = f"{attempt.to} {why}, and the request had been sent to it"
        self._fail(pending, attempt, pending.refusal(self._state.id, outcomes.NODE_LOST, message))

    def _fail(
        self,
        pending: PendingRequest,
        attempt: Attempt,
        error: ReplyFrame,
        result: Result | None = None,
        *,
        is_of_route: bool = True,
    ) -> bool:
        """End a failed attempt, and retry, hold or finish its request.

        Return False if the error is the instance's reply, which the caller must deliver. One of the route never is.
        """
        attempt.end(self._breakers, pending.sample, result, error.message)
        if pending.state == "streaming" or error.code == INTERRUPTED.code:
            self._finish(pending, error)
            return True
        if pending.state == "open":
            self.admission.schedule(pending, pending.deadline_ns)
        self.scheduler.on_failure(pending, attempt, error)
        retry = decide_retry(pending.failure(attempt, error, self._state.now_ns, is_of_route=is_of_route))
        health = attempt.backend.service if attempt.backend is not None else None
        if retry is Retry.OTHER_INSTANCE:
            pending.errors.of_handler, pending.is_retry, pending.sample = error, True, None
        elif retry is Retry.REROUTE and error.delivered and not is_of_route:  # the tree retries after a shortcut
            pending.errors.of_handler, pending.is_retry, pending.sample, pending.failed_at = (
                error,
                True,
                None,
                error.where,
            )
        if retry is Retry.NEVER or (retry is Retry.OTHER_INSTANCE and not self._breakers.may_retry(health)):
            return False
        if not pending.close(attempt, error):
            return True  # the other attempt decides
        if pending.previous is None and (error.delivered or error.reason is Reason.DRAINING):
            self.hold_policy.expect(pending.flow, LOST_NS)
        is_full = error.code == outcomes.FULL.code
        if is_full and health is not None and error.shed != "busy":
            self.scheduler.on_spill(pending)
        if retry is not Retry.GIVE_UP and (retry is not Retry.SPILL or self._breakers.may_retry(health)):
            refusal = self.dispatcher.dispatch(pending)
            if refusal is not None and error.shed == "busy" and pending.search.spillover is None:
                error, is_full = refusal, False  # the full backend is no longer a candidate
            if refusal is None or (not is_full and self.waits.hold(pending, error)):  # a hold would add to an overload
                return True
            error = refusal if refusal.shed else error
        self._finish(pending, pending.errors.of_handler or error)
        return True

    # timers

    def clean(self) -> None:
        """Expire the deduplication cache and the flows."""
        self.shortcuts.clean()
        self.answered.expire(self._state.now_ns)

    def on_deadline(self) -> None:
        """Time out requests and probes, dispatch held requests again, and send hedged requests."""
        now_ns = self._state.now_ns
        for pending in self.admission.due(now_ns):
            if pending.proxy is not None and pending.attempts:
                continue  # its proxy times the attempt
            if pending.deadline_ns <= now_ns:
                self._time_out(pending)
            elif pending.state == "held":
                pending.search_again()
                self._dispatch_again(pending)
            elif (attempt := next((it for it in pending.attempts if 0 < it.expires_ns <= now_ns), None)) is not None:
                self.dispatcher.cancel(attempt)
                error = pending.refusal(self._state.id, outcomes.NO_ANSWER, outcomes.NO_ANSWER.when)
                self._fail(pending, attempt, error, "timeout")
            elif pending.state == "sent" and pending.hedge_ms and pending.hedge_ns <= now_ns:
                pending.hedge_ms = 0
                if pending.attempt_to(HERE) is None and self.dispatcher.dispatch(pending) is None:
                    self._state.count("mpreg_requests_hedged_total")

    def _time_out(self, pending: PendingRequest) -> None:
        if pending.waiter is not None:
            self._breakers.queues.cancel(pending.waiter)
        if waiting := " and ".join(attempt.to or "the handler" for attempt in pending.attempts):
            error = pending.refusal(self._state.id, outcomes.NO_ANSWER, f"timed out waiting for a reply from {waiting}")
        elif pending.state == "queued" or pending.search.spillover is not None:
            error = self._overloaded(pending, "no instance had room before the deadline; retry later, or add instances")
        else:
            error = pending.refusal(
                self._state.id, outcomes.TIME_SPENT, f"no route before the deadline: {pending.errors.no_route}"
            )
        for attempt in pending.attempts:
            self._report_to_router(attempt, ok=False)
            attempt.end(self._breakers, pending.sample, "timeout")
            if attempt.shortcut is not None:
                self._report_to_flow(pending, attempt, error)
            if attempt.to != HERE:  # it may still be in a buffer, where its budget does not shrink
                self.dispatcher.cancel(attempt)
        self._finish(pending, error)

    # completion

    def _overloaded(self, pending: PendingRequest, why: str) -> ReplyFrame:
        """Return an `overloaded` error. Its retry-after is the time for which the oldest requests have been here."""
        now_ns, oldest = self._state.now_ns, islice(self.admission, OLDEST_SEEN)
        stay_ns = min((it.latency_ns(now_ns) for it in oldest if it.flow.service not in WAITS), default=0)
        return pending.refusal(self._state.id, outcomes.FULL, why, retry_after_ms(stay_ns))

    def _unsent(self, pending: PendingRequest, attempt: Attempt, why: str) -> ReplyFrame:
        if not why:
            return self._overloaded(pending, f"the send buffer for {attempt.to} is full")
        self._report_to_router(attempt, ok=False)
        return pending.refusal(self._state.id, outcomes.NO_WAY, f"{attempt.to} cannot be reached: {why}")

    def _finish(self, pending: PendingRequest, reply: ReplyFrame, by: Attempt | None = None) -> None:
        """Finish a request. If the reply came `by` one of two attempts, the other counts as abandoned."""
        self.admission.leave(pending)
        if pending.proxy is not None:
            pending.proxy.finish(reply)
            return
        if len(pending.attempts) > 1 and by is not None:
            for attempt in pending.attempts:
                if attempt is not by:
                    attempt.end(self._breakers, pending.sample, "abandoned")
        state, flow, trace = self._state, pending.flow, pending.envelope.trace
        if reply.code:
            reply = self._annotated(
                pending, reply, was_retried=by is not None and pending.errors.of_handler is not None
            )
            reply = self._count_shed(pending, reply)
            if reply.code not in ROUTE_ERRORS:
                self.hold_policy.on_served(flow)
            is_logged = not (pending.bounces(reply) or reply.code == INTERRUPTED.code or reply.shed == "busy")
            is_logged = is_logged and bool(reply.effective_code or trace[-1:] in SAMPLED)
        else:
            if reply.spilled or pending.search.spillover is not None:
                reply = self._count_shed(pending, reply)
            self.hold_policy.on_served(flow)
            is_slow = state.now_ns - pending.started_ns >= SLOW_NS and flow.service not in WAITS
            is_logged = is_slow or (trace != "" and trace[-1] in SAMPLED)
        if is_logged:
            reply = self.log.add(pending, reply, len(self._pending))
        deliver_reply(state, pending, reply)

    def _count_shed(self, pending: PendingRequest, reply: ReplyFrame) -> ReplyFrame:
        """Mark the reply to a request that has moved on. Its first node counts that, or its refusal."""
        has_run = reply.delivered or not reply.code
        if pending.search.moved and has_run:
            reply = structs.replace(reply, spilled=pending.search.destination(self._state, reply))
        is_refused = reply.code == outcomes.FULL.code and not has_run
        if (reply.spilled or is_refused) and pending.previous is None and not pending.bounces(reply):
            self._breakers.overload.add(self._state.now_ns, pending.flow.service, reply.spilled or "refused")
        return reply

    def _annotated(self, pending: PendingRequest, error: ReplyFrame, *, was_retried: bool) -> ReplyFrame:
        """Add to an error what earlier hops need for their own decisions."""
        if was_retried:
            error = structs.replace(error, was_retried=True)
        if pending.errors.unsupported and error.code == outcomes.NO_WAY.code and not (error.delivered or error.reason):
            error = pending.refusal(self._state.id, outcomes.UNSUPPORTED, pending.errors.unsupported)
        if error.code == outcomes.NO_WAY.code and pending.previous and self.hold_policy.is_transient(pending):
            error = structs.replace(error, is_transient=True)
        is_unknown = error.code == outcomes.NO_WAY.code and not (error.delivered or error.is_transient)
        if is_unknown and (hint := self._suggestions.for_request(pending)):
            error = structs.replace(error, message=(error.message + hint)[:ERROR_CHARACTERS_MAX])
        if pending.errors.in_doubt and not error.delivered:
            message = f"{error.message}; an earlier attempt may have run: {pending.errors.in_doubt}"
            error = structs.replace(error, message=message[:ERROR_CHARACTERS_MAX], delivered=True)
        return error

    def _report_to_flow(self, pending: PendingRequest, attempt: Attempt, reply: ReplyFrame) -> None:
        """Report the outcome of an attempt over a shortcut."""
        assert attempt.shortcut is not None
        (flow, upstream), now_ns = attempt.shortcut, self._state.now_ns
        if reply.code:
            flow.on_error(upstream, now_ns, reply.effective_code, delivered=reply.delivered)
        else:
            answered_ns = now_ns if pending.stream is None else pending.stream.answered_ns
            flow.on_success(upstream, now_ns, answered_ns - attempt.sent_ns, len(reply.payload))

    def _report_to_router(self, attempt: Attempt, *, ok: bool) -> None:
        """Report an attempt's outcome to its pool's router. A local attempt has no pool."""
        stack = self._state.stacks.get(attempt.pool)
        if stack is not None:
            if not ok:
                self._state.paths.doubt(attempt.to, "routing")
            stack.router.call("on_outcome", attempt.to, ok, self._state.now_ns - attempt.sent_ns)


_sent = MessageDecoder((RequestFrame, ReplyFrame, CancelFrame, PartFrame, RoomFrame, RouteQuery, RouteFound))
