"""Request lifecycle at a node: admission, forwarding, retries, hedging, cancellation and replies.

`request_state.py` describes the state of one request. Every request has a deadline.

Each node decrements the hop limit, subtracts its own time from the budget and appends itself to `path`. It never
forwards to a node in `path` or to one that it has tried, whatever the router says, so a faulty router cannot cause a
loop. If a route has just disappeared, the request is held until there is a new one (`hold_policy.py`).
"""

from collections.abc import Callable, Collection
from itertools import count

from msgspec import structs

from mpreg_client.shortcuts.flow import FAULTS, is_refusal
from mpreg_client.wire import outcomes
from mpreg_client.wire.reasons import Reason
from mpreg_client.wire.services import GATEWAY_STREAM, UNCOUNTED, WAITS
from mpreg_core.contracts.events import MemberChanged
from mpreg_core.deprecation import renamed
from mpreg_core.frames.codec import Envelope, MessageDecoder
from mpreg_core.ids import NodeId, PoolTier
from mpreg_core.limits import DEDUPE_BYTES_MAX, DEDUPE_IDS_MAX, ERROR_CHARACTERS_MAX, HOPS_MAX, REQUEST_TIMEOUT_S_MAX
from mpreg_core.names import INTERNAL, Endpoint
from mpreg_core.units import NS_PER_MS, ns
from mpreg_node.features.requests.admission import AdmissionControl
from mpreg_node.features.requests.breakers import Result, ServiceHealth
from mpreg_node.features.requests.dispatcher import ClientHandlers, Dispatcher
from mpreg_node.features.requests.frames import CancelFrame, ReplyFrame, RequestFrame, RouteFound, RouteQuery
from mpreg_node.features.requests.hold_policy import GONE_NS, LOST_NS, HoldPolicy
from mpreg_node.features.requests.locator import Locator
from mpreg_node.features.requests.replies import deliver_reply, no_room, send_back, size_of
from mpreg_node.features.requests.request_log import SLOW_NS, RequestLog
from mpreg_node.features.requests.request_state import HERE, Attempt, Outcome, PendingRequest
from mpreg_node.features.requests.shortcut_paths import PROBE, SourceRoute
from mpreg_node.features.requests.shortcuts import Shortcuts
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.kernel.actions import Abandon
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.channels import REQUEST_CHANNEL

REQUESTS = Channel(REQUEST_CHANNEL, ("routing",))

BUDGET_NS_MAX = ns(REQUEST_TIMEOUT_S_MAX)
"""Upper bound on the time budget that a previous hop can claim."""

HOP_RESERVE_NS = 2 * NS_PER_MS
"""Subtracted at each hop, so that a `timeout` reply arrives before the caller gives up."""

RETRIED = frozenset(("no_route", "overloaded", "unavailable", "timeout"))
"""Errors after which another candidate is tried, unless a handler raised them."""

STAYS_COUNTED = 256
RETRY_AFTER_MS_MIN, RETRY_AFTER_MS_MAX = 50, 5_000


class Requests(Feature):
    """The requests in flight at this node.

    Those in `young` are on the fast path (`features/fast_path.py`). `promote` brings them here: call it before you
    look for requests by anything but the id in their reply.
    """

    locating = renamed("locator")
    notes = renamed("log")
    sending = renamed("dispatcher")

    def __init__(self, state: NodeState, locating: Locator, holding: HoldPolicy, programs: ClientHandlers) -> None:
        self._state = state
        self.locator = locator = locating
        self._breakers = locator.planner.breakers
        self.admission = AdmissionControl(self.on_deadline)
        self._hold_policy = holding
        self._stay_ns = 0.0  # moving average of the time that requests spend here
        self._ids = f"{state.id}/{state.settings.started_ms:x}"
        self._numbers = count(1)
        self.log = RequestLog(state)
        self.shortcuts = Shortcuts(state, locator, self._on_path_lost)
        self.dispatcher = Dispatcher(state, locator, programs, self.shortcuts)
        self._clients = programs
        self.young: Collection[str] = ()
        self.promote: Callable[[], None] = lambda: None
        # Replies of local handlers, for deduplication: a request that is repeated before its deadline runs once.
        self.answered: BoundedCache[str, ReplyFrame] = BoundedCache(DEDUPE_IDS_MAX, DEDUPE_BYTES_MAX)
        self.timed = (self.admission.timers, *locator.planner.timed, self.shortcuts.paths)
        self.frames = {
            REQUESTS: {
                RequestFrame: self.on_request,
                ReplyFrame: lambda source, _, reply: self.on_reply(source, reply),
                CancelFrame: lambda source, _, cancel: self.on_cancel(source, cancel),
                RouteQuery: lambda source, _, query: self.shortcuts.queries.on_query(source, query),
                RouteFound: lambda source, _, found: self.shortcuts.queries.on_found(found),
            }
        }
        self.events = {MemberChanged: self._on_member}

    def __len__(self) -> int:
        return len(self.admission) + len(self.young)

    @property
    def running(self) -> int:
        """The number of handlers running at this node."""
        return sum(1 for pending in self.admission if pending.attempt_to(HERE) is not None)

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
        client: str = "",
        host: str = "",
        trace: str = "",
    ) -> str:
        """Start a request of a local caller, and return its id for `cancel`. `answer` gets the outcome within the
        time-out.

        An idempotent request without a reply after `hedge_ns` (0 is never) is hedged, and the first reply wins. `host`
        is the host of the calling `client`.
        """
        state = self._state
        frame = RequestFrame(
            id=self.new_id(),
            service=service,
            payload=payload,
            path=(state.id,),
            hops_left=HOPS_MAX,
            budget_ms=timeout_ns // NS_PER_MS,
            idempotent=idempotent,
            node=node,
            cluster=cluster,
            climb=climb,
            hedge_ms=hedge_ns // NS_PER_MS,
            client=client,
            trace=trace,
        )
        self.begin(frame, answer, timeout_ns, host)
        return frame.id

    def new_id(self) -> str:
        """Return the id for a request that begins at this node."""
        return f"{self._ids}/{next(self._numbers):x}"

    def begin(self, frame: RequestFrame, answer: Callable[[Outcome], None], timeout_ns: int, host: str) -> None:
        """Start a request as `ask` does, from its frame."""
        self._admit(PendingRequest(frame, self._state.now_ns + timeout_ns, self._state.now_ns, None, answer, host))

    def has_seen(self, request_id: str) -> bool:
        """Return True if a request with this id is in flight here, or may have been answered."""
        return self.admission.get(request_id) is not None or request_id in self.answered

    def is_open(self, request_id: str) -> bool:
        """Return True until the request has ended."""
        return self.admission.get(request_id) is not None

    def cancel(self, request_id: str) -> None:
        """Cancel a request of a local caller and its attempts. It may have taken effect."""
        pending = self.admission.get(request_id)
        if pending is not None:
            if pending.frame.service not in UNCOUNTED:
                self._state.count("mpreg_requests_total", outcome="cancelled")
            self._cancel(pending)

    def on_cancel(self, source: NodeId, cancel: CancelFrame) -> None:
        """Handle a cancellation. Only the request's previous hop may send it."""
        if cancel.id in self.young:
            self.promote()
        pending = self.admission.get(cancel.id)
        if pending is not None and pending.previous == source:
            self._cancel(pending)

    def _cancel(self, pending: PendingRequest) -> None:
        self.admission.leave(pending.frame.id)
        for attempt in pending.attempts:
            self._record(pending, attempt, "abandoned")
            self._abandon(pending, attempt)

    def _abandon(self, pending: PendingRequest, attempt: Attempt) -> None:
        if attempt.to == HERE:
            self._clients.cancel(pending.frame.id)
            self._state.actions.append(Abandon(pending.frame.id))
        elif (address := attempt.endpoint or self._state.address_of(attempt.to)) is not None:
            self._state.send((address,), REQUEST_CHANNEL, "routing", CancelFrame(pending.frame.id))

    def on_request(self, source: NodeId, endpoint: Endpoint, frame: RequestFrame) -> None:
        """Handle a request from the previous hop."""
        state = self._state
        answered = self.answered.get(state.now_ns, frame.id)
        if frame.service == PROBE and not frame.route:
            answered = ReplyFrame(id=frame.id, code="", payload=frame.payload, where=state.id, path=())
        if answered is not None:
            send_back(self._state, source, endpoint, answered)
            return
        known = self.admission.get(frame.id)
        if known is not None and self._is_repeated(known, source, frame):
            if not frame.is_shortcut:  # else its retry has overtaken it
                known.previous, known.endpoint = source, endpoint
            return
        here = structs.replace(frame, path=(*frame.path, state.id), hops_left=min(frame.hops_left, HOPS_MAX) - 1)
        budget_ns = min(frame.budget_ms * NS_PER_MS, BUDGET_NS_MAX) - HOP_RESERVE_NS
        pending = PendingRequest(here, state.now_ns + budget_ns, state.now_ns, source, None, endpoint.host, endpoint)
        if known is not None or state.id in frame.path:
            refused = outcomes.NO_WAY, "routing loop: the request already passed this node"
        elif frame.hops_left <= 0:
            refused = outcomes.HOPS_SPENT, "the request exceeded its hop limit"
        elif budget_ns <= 0:
            refused = outcomes.TIME_SPENT, "the request's deadline expired in transit"
        else:
            self._admit(pending)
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
        pending = self.admission.get(reply.id)
        attempt = pending.attempt_to(source) if pending is not None else None
        if pending is None or attempt is None:
            if reply.id.startswith(PROBE):
                self.shortcuts.paths.on_reply(reply)
            else:
                self._state.count("mpreg_replies_unexpected_total")
            return
        route_error = "" if reply.is_from_handler else reply.code
        self._report_to_router(attempt, ok=route_error not in ("no_route", "timeout", "overloaded"))
        self._record_reply(pending, attempt, reply)
        is_for_tree = attempt.upstream is not None and self._on_shortcut_reply(pending, attempt, reply)
        if is_for_tree or route_error in RETRIED or (reply.code and self._may_retry(pending, attempt, reply)):
            self._fail(pending, attempt, reply)
        else:
            self._finish(pending, reply, attempt)

    def _on_shortcut_reply(self, pending: PendingRequest, attempt: Attempt, reply: ReplyFrame) -> bool:
        """Record the outcome of a shortcut. Return True if the request is to be repeated along the tree.

        If the tree picks the same hub again, that one repeats its reply, and the tree's own retry follows.
        """
        flow, upstream, now_ns = attempt.flow, attempt.upstream, self._state.now_ns
        assert flow is not None
        assert upstream is not None
        upstream.path.is_heard = True
        if not reply.code:
            flow.on_success(upstream, now_ns, now_ns - attempt.sent_ns, len(reply.payload))
            return False
        flow.on_error(upstream, now_ns, reply.code, delivered=reply.delivered)
        may_retry = pending.frame.idempotent and flow.has_others and reply.code in FAULTS and not reply.was_retried
        return may_retry or is_refusal(reply.code, delivered=reply.delivered)

    def _on_path_lost(self, path: SourceRoute) -> None:
        """Retry the idempotent requests on the path of a shortcut. The others may still get a reply."""
        for pending, attempt in self._remote_attempts():
            if attempt.upstream is not None and attempt.upstream.path is path and pending.frame.idempotent:
                self._abandon(pending, attempt)  # the request may still arrive, and a relay may still wait for it
                self._lose(pending, attempt, "does not respond")

    def on_handled(
        self, call: str, code: str, payload: bytes, message: str, *, delivered: bool = True, client: str = ""
    ) -> None:
        """A handler of this node returned (empty code) or failed; if not `delivered`, it certainly did nothing.

        If a `client` refused the call, or was lost with it, another one may take it, here or elsewhere.
        """
        pending = self.admission.get(call)
        attempt = pending.attempt_to(HERE) if pending is not None else None
        if pending is None or attempt is None:
            return  # the request has ended, or is elsewhere
        service = pending.frame.service
        reply = ReplyFrame(
            id=call,
            code=code,
            payload=payload,
            where=self._state.id,
            path=pending.frame.path,
            message=message,
            delivered=delivered,
            instance=attempt.client or attempt.cluster,
            is_from_handler=bool(code)
            and delivered
            and not (client or attempt.cluster or service.startswith(INTERNAL)),
        )
        self._record_reply(pending, attempt, reply)
        if client or (not delivered and code in RETRIED) or (code and self._may_retry(pending, attempt, reply)):
            self._clients.finish(call)
            self._fail(pending, attempt, reply)
            return
        if pending.previous is not None and delivered and service != GATEWAY_STREAM:  # never repeated
            self.answered.keep(self._state.now_ns, call, reply, pending.deadline_ns, size_of(reply))
        self._finish(pending, reply, attempt)

    def _record_reply(self, pending: PendingRequest, attempt: Attempt, reply: ReplyFrame) -> None:
        """Update the backend's health. A refusal is neutral, and an error that blames the request is a success."""
        if attempt.backend is None:
            return
        if not reply.code or reply.code not in FAULTS:
            if reply.delivered or not reply.code:
                self._record(pending, attempt, "rejected" if reply.code else "ok")
        elif reply.delivered:
            self._record(pending, attempt, "timeout" if reply.code == "timeout" else "error", reply.message)
        elif reply.code == "unavailable" and reply.reason is not Reason.DRAINING:
            self._record(pending, attempt, "refused" if attempt.cluster else "error", reply.message)

    def _record(self, pending: PendingRequest, attempt: Attempt, result: Result, message: str = "") -> None:
        if attempt.backend is not None:
            frame = pending.frame
            is_sample = frame.cluster is None and not frame.is_retry and pending.error is None
            caller = (frame.path[0], frame.client) if is_sample else None
            self._breakers.record(attempt.backend, caller, attempt.sent_ns, result, message)

    def _may_retry(self, pending: PendingRequest, attempt: Attempt, reply: ReplyFrame) -> bool:
        """Return True if an error does not end the request.

        A refusal leaves it to a hedged attempt, which may be running, or to an instance that still has the service.
        After a fault, an idempotent request may try one more instance, within the retry budget.
        """
        is_stale = reply.code == outcomes.NOT_SERVED.code and attempt.backend is not None
        if not reply.delivered and (is_stale or len(pending.attempts) > 1):
            return True
        health, frame = attempt.backend.service if attempt.backend is not None else None, pending.frame
        if health is None or len(health.backends) < 2 or reply.code not in FAULTS or not frame.idempotent:
            return False
        if reply.was_retried or frame.is_retry or pending.error is not None or frame.cluster is not None:
            return False
        pending.error = reply
        return self._is_in_budget(health)

    def _is_in_budget(self, health: ServiceHealth) -> bool:
        is_allowed = health.may_retry(self._state.now_ns)
        self._state.count("mpreg_request_retries_total", outcome="sent" if is_allowed else "over_budget")
        return is_allowed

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
        self.promote()
        message = _sent.decode(envelope.body) if envelope.channel == REQUEST_CHANNEL else None
        if isinstance(message, ReplyFrame):
            if message.payload and not why:  # a short refusal may find room
                self._state.send((to,), REQUEST_CHANNEL, "routing", no_room(message.id, self._state.id))
            elif why:
                self._state.count("mpreg_replies_lost_total")
        elif isinstance(message, RequestFrame) and (pending := self.admission.get(message.id)) is not None:
            for attempt in pending.attempts:
                if self._went_to(attempt, to):
                    self._fail(pending, attempt, self._unsent(pending, attempt, why))

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        if event.change in ("failed", "left"):
            self.on_gone(event.member.id)

    def on_gone(self, node: NodeId) -> None:
        """Retry the idempotent requests sent to a member that failed or left. The others may still get a reply."""
        self._hold_policy.on_gone(node)
        for pending, attempt in self._remote_attempts():
            if attempt.to == node and pending.frame.idempotent:
                self._lose(pending, attempt, "is gone")

    def _remote_attempts(self) -> list[tuple[PendingRequest, Attempt]]:
        self.promote()
        return [(pending, attempt) for pending in self.admission for attempt in pending.attempts if attempt.to != HERE]

    def _lose(self, pending: PendingRequest, attempt: Attempt, why: str) -> None:
        self._report_to_router(attempt, ok=False)
        message = f"{attempt.to} {why}, and the request had been sent to it"
        self._fail(pending, attempt, pending.refusal(self._state.id, outcomes.NODE_LOST, message))

    def _fail(self, pending: PendingRequest, attempt: Attempt, reply: ReplyFrame) -> None:
        """Close a failed attempt. Unless another is open, retry the request, hold it or finish it."""
        if not pending.close(attempt, reply):
            return
        if pending.previous is None and (reply.delivered or reply.reason is Reason.DRAINING):
            self._hold_policy.expect(pending.frame, LOST_NS)
        is_authoritative = reply.where == pending.frame.node and pending.frame.service.startswith(INTERNAL)
        may_repeat = pending.frame.idempotent or not pending.doubt
        in_time = pending.deadline_ns > self._state.now_ns
        is_full = reply.code == outcomes.FULL.code
        if is_full and attempt.backend is not None:  # one more try is free, because that is how requests spill
            pending.overloads += 1
            may_repeat = may_repeat and (pending.overloads == 1 or self._is_in_budget(attempt.backend.service))
        if may_repeat and in_time and not is_authoritative:  # the named node itself has refused
            if not self._dispatch(pending):
                return  # a new attempt has started
            if not is_full and pending.error is None and self._hold(pending, reply):
                return  # held; holding for an overloaded backend would add to its load
        self._finish(pending, pending.error or reply)

    def clean(self) -> None:
        """Expire the deduplication cache and the flows."""
        self.shortcuts.clean()
        self.answered.expire(self._state.now_ns)

    def on_deadline(self) -> None:
        """Time out requests and probes, dispatch held requests again, and send hedged requests."""
        now_ns = self._state.now_ns
        for pending in self.admission.due(now_ns):
            if pending.deadline_ns <= now_ns:
                self._time_out(pending)
            elif not pending.attempts:
                self._dispatch_or_hold(pending)
            elif (attempt := next((it for it in pending.attempts if 0 < it.expires_ns <= now_ns), None)) is not None:
                self._record(pending, attempt, "timeout")
                self._abandon(pending, attempt)
                self._fail(
                    pending, attempt, pending.refusal(self._state.id, outcomes.NO_ANSWER, outcomes.NO_ANSWER.when)
                )
            elif pending.hedge_ms and pending.hedge_ns <= now_ns:
                pending.hedge_ms = 0
                if pending.attempt_to(HERE) is None and not self._dispatch(pending):
                    self._state.count("mpreg_requests_hedged_total")

    def _time_out(self, pending: PendingRequest) -> None:
        if not pending.attempts:
            self._end(pending, outcomes.TIME_SPENT, f"no route before the deadline: {pending.why}")
            return
        for attempt in pending.attempts:
            self._report_to_router(attempt, ok=False)
            self._record(pending, attempt, "timeout")
            if attempt.flow is not None and attempt.upstream is not None:
                attempt.flow.on_error(attempt.upstream, self._state.now_ns, outcomes.NO_ANSWER.code, delivered=True)
                if attempt.upstream.path.state != "up":  # it may still be in a send buffer
                    self._abandon(pending, attempt)
        waiting = " and ".join(attempt.to or "the handler" for attempt in pending.attempts)
        self._end(pending, outcomes.NO_ANSWER, f"timed out waiting for a reply from {waiting}")

    # dispatch

    def _admit(self, pending: PendingRequest) -> None:
        why = self.admission.enter(pending)
        if why:
            deliver_reply(self._state, pending, self.log.add(pending, self._overloaded(pending, why), len(self)))
            return
        if pending.frame.idempotent:
            pending.hedge_ms = pending.frame.hedge_ms
        self._dispatch_or_hold(pending)

    def _dispatch_or_hold(self, pending: PendingRequest) -> None:
        refusal = self._dispatch(pending)
        if refusal is not None and not self._hold(pending, refusal):
            self._finish(pending, refusal)

    def _dispatch(self, pending: PendingRequest) -> ReplyFrame | None:
        """Start the next attempt and set its timer. Return the refusal if there is none."""
        refusal = self.dispatcher.dispatch(pending)
        if pending.attempts and pending.attempts[-1].expires_ns and not pending.hedge_ms:
            self.admission.schedule(pending, pending.attempts[-1].expires_ns)
        elif pending.hedge_ms and pending.hedge_ns > self._state.now_ns:
            self.admission.schedule(pending, pending.hedge_ns)
        return refusal

    def _hold(self, pending: PendingRequest, refusal: ReplyFrame) -> bool:
        """Hold the request if the hold policy expects a route soon. Return True if it is held."""
        is_final = refusal.reason is Reason.DRAINING and (
            pending.previous is not None or pending.frame.node is not None
        )
        is_final = is_final or bool(pending.frame.route) or pending.is_from_shortcut  # its sender decides
        wait_ns = None if is_final else self._hold_policy.wait_ns(pending)
        if wait_ns is None:
            return False
        pending.why, pending.holds, pending.tried, pending.failed = (
            refusal.message,
            pending.holds + 1,
            frozenset(),
            None,
        )
        pending.is_transient = False
        self.admission.schedule(pending, self._state.now_ns + wait_ns)
        return True

    # completion

    def _end(self, pending: PendingRequest, ending: outcomes.Ending, message: str) -> None:
        """Finish a request with an error of this node."""
        self._finish(pending, pending.refusal(self._state.id, ending, message))

    def _overloaded(self, pending: PendingRequest, why: str) -> ReplyFrame:
        """Return an `overloaded` error. Its retry-after is the average time that requests spend here."""
        retry_after_ms = round(min(RETRY_AFTER_MS_MAX, max(RETRY_AFTER_MS_MIN, self._stay_ns / NS_PER_MS)))
        return pending.refusal(self._state.id, outcomes.FULL, why, retry_after_ms)

    def _unsent(self, pending: PendingRequest, attempt: Attempt, why: str) -> ReplyFrame:
        if not why:
            return self._overloaded(pending, f"the send buffer for {attempt.to} is full")
        self._report_to_router(attempt, ok=False)
        return pending.refusal(self._state.id, outcomes.NO_WAY, f"{attempt.to} cannot be reached: {why}")

    def _finish(self, pending: PendingRequest, reply: ReplyFrame, by: Attempt | None = None) -> None:
        """Finish a request. If the reply came `by` one of two attempts, the other counts as abandoned."""
        self.admission.leave(reply.id)
        if by is not None and len(pending.attempts) > 1:
            for attempt in pending.attempts:
                if attempt is not by:
                    self._record(pending, attempt, "abandoned")
        if reply.code and by is not None and pending.error is not None:
            reply = structs.replace(reply, was_retried=True)
        if reply.code == outcomes.NO_WAY.code and pending.previous and self._hold_policy.is_transient(pending):
            reply = structs.replace(reply, is_transient=True)
        stay_ns = self._state.now_ns - pending.started_ns
        is_timed = pending.frame.service not in WAITS
        if is_timed:
            self._stay_ns += (stay_ns - self._stay_ns) / STAYS_COUNTED
        if reply.code not in RETRIED:
            self._hold_policy.expect(pending.frame, GONE_NS)
        if reply.code and pending.doubt and not reply.delivered:
            message = f"{reply.message}; an earlier attempt may have run: {pending.doubt}"
            reply = structs.replace(reply, message=message[:ERROR_CHARACTERS_MAX], delivered=True)
        if pending.attempt_to(HERE) is not None:
            self._clients.finish(reply.id)
        if (reply.code or pending.frame.trace or (is_timed and stay_ns >= SLOW_NS)) and not pending.bounces(reply):
            reply = self.log.add(pending, reply, len(self))
        deliver_reply(self._state, pending, reply)

    def _report_to_router(self, attempt: Attempt, *, ok: bool) -> None:
        """Report an attempt's outcome to its pool's router. A local attempt has no pool."""
        stack = self._state.stacks.get(attempt.pool)
        if stack is not None:
            if not ok:
                self._state.paths.doubt(attempt.to, "routing")
            stack.router.call("on_outcome", attempt.to, ok, self._state.now_ns - attempt.sent_ns)


_sent = MessageDecoder((RequestFrame, ReplyFrame, CancelFrame, RouteQuery, RouteFound))
