"""Requests: how they come, fail, go another way and end, and how a reply finds its way back.

`pending.py` tells the life of a request. Each has a deadline, so each ends.
Each node spends one hop, takes its own time off the budget, appends itself to `path` and never hands on to a node that
`path` or an earlier try names, whatever the router says: a bad router can be slow but cannot loop. If no way is left,
though there was one a moment ago, the request waits for the next: hubs come back, clusters move.
"""

from collections.abc import Callable
from itertools import count

from msgspec import structs

from mpreg_client.wire import outcomes as endings
from mpreg_client.wire.services import UNCOUNTED, WAITS
from mpreg_core.contracts.events import MemberChanged
from mpreg_core.frames.codec import Envelope, MessageDecoder
from mpreg_core.ids import NodeId, PoolTier
from mpreg_core.limits import DEDUPE_BYTES_MAX, DEDUPE_IDS_MAX, ERROR_CHARACTERS_MAX, HOPS_MAX, REQUEST_TIMEOUT_S_MAX
from mpreg_core.names import INTERNAL, Endpoint
from mpreg_core.units import NS_PER_MS, ns
from mpreg_node.features.bounded_cache import BoundedCache
from mpreg_node.features.requests.admission import Room
from mpreg_node.features.requests.breakers import Result, ServiceHealth
from mpreg_node.features.requests.dispatcher import DRAINS, Programs, Sending
from mpreg_node.features.requests.frames import CancelFrame, ReplyFrame, RequestFrame
from mpreg_node.features.requests.hold_policy import GONE_NS, LOST_NS, Holding
from mpreg_node.features.requests.locator import Locating
from mpreg_node.features.requests.pending import HERE, Outcome, Pending, Way
from mpreg_node.features.requests.replies import give, no_room, send_back, size_of
from mpreg_node.features.requests.request_log import SLOW_NS, Notes
from mpreg_node.kernel.actions import Abandon
from mpreg_node.kernel.feature import Channel, Feature
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.channels import REQUEST_CHANNEL

REQUESTS = Channel(REQUEST_CHANNEL, ("routing",))

BUDGET_NS_MAX = ns(REQUEST_TIMEOUT_S_MAX)
"""A neighbour's request has no more time here, whatever the neighbour says."""

HOP_RESERVE_NS = 2 * NS_PER_MS
"""Kept back at each hop, so that the answer `timeout` arrives before the caller gives up."""

STAYS_COUNTED = 256
RETRY_AFTER_MS_MIN, RETRY_AFTER_MS_MAX = 50, 5_000


class Requests(Feature):
    """The requests in flight at this node."""

    def __init__(self, state: NodeState, locating: Locating, holding: Holding, programs: Programs) -> None:
        self._state = state
        self.locating = locating
        self._breakers = locating.planner.breakers
        self._room = Room(self.on_deadline)
        self._holding = holding
        self._stay_ns = 0.0  # how long requests stay here, on average of the last ones
        self._ids = f"{state.id}/{state.settings.started_ms:x}"
        self._numbers = count(1)
        self.notes = Notes(state)
        self.sending = Sending(state, locating, programs)
        self._programs = programs
        # the answers of handlers here: a request that comes again before its time is up does not run again
        self.answered: BoundedCache[str, ReplyFrame] = BoundedCache(DEDUPE_IDS_MAX, DEDUPE_BYTES_MAX)
        self.timed = (self._room.timers, *locating.planner.timed)
        self.frames = {
            REQUESTS: {
                RequestFrame: self.on_request,
                ReplyFrame: lambda source, _, reply: self.on_reply(source, reply),
                CancelFrame: lambda source, _, cancel: self.on_cancel(source, cancel),
            }
        }
        self.events = {MemberChanged: self._on_member}

    def __len__(self) -> int:
        return len(self._room)

    @property
    def running(self) -> int:
        """How many handlers run at this node."""
        return sum(1 for pending in self._room if pending.way_to(HERE) is not None)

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
        """A caller at this node asks. `answer` gets the outcome within the time-out.

        An idempotent request that has no answer after `hedge_ns` (0 = never) is sent a second way; the first answer
        counts (Dean and Barroso 2013, "The Tail at Scale", hedged requests). `host` is that of the `client` that asks.
        Gives the id, for `cancel`.
        """
        state = self._state
        frame = RequestFrame(
            id=f"{self._ids}/{next(self._numbers):x}",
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
        self._take_in(Pending(frame, state.now_ns + timeout_ns, state.now_ns, None, answer, host))
        return frame.id

    def is_open(self, request_id: str) -> bool:
        """True while there is no answer."""
        return self._room.get(request_id) is not None

    def cancel(self, request_id: str) -> None:
        """The caller here waits no longer. What was handed on or runs is called off; it may have taken effect."""
        pending = self._room.get(request_id)
        if pending is not None:
            if pending.frame.service not in UNCOUNTED:
                self._state.count("mpreg_requests_total", outcome="cancelled")
            self._call_off(pending)

    def on_cancel(self, source: NodeId, cancel: CancelFrame) -> None:
        """Whoever handed a request on to this node waits no longer."""
        pending = self._room.get(cancel.id)
        if pending is not None and pending.previous == source:
            self._call_off(pending)

    def _call_off(self, pending: Pending) -> None:
        self._room.leave(pending.frame.id)
        for way in pending.ways:
            self._record(pending, way, "abandoned")
            self._abandon(pending, way)

    def _abandon(self, pending: Pending, way: Way) -> None:
        if way.to == HERE:
            self._programs.call_off(pending.frame.id)
            self._state.actions.append(Abandon(pending.frame.id))
        elif (address := self._state.address_of(way.to)) is not None:
            self._state.send((address,), REQUEST_CHANNEL, "routing", CancelFrame(pending.frame.id))

    def on_request(self, source: NodeId, endpoint: Endpoint, frame: RequestFrame) -> None:
        """A neighbour hands a request on to this node."""
        state = self._state
        answered = self.answered.get(state.now_ns, frame.id)
        if answered is not None:
            send_back(self._state, source, endpoint, answered)
            return
        known = self._room.get(frame.id)
        if known is not None and self._is_repeated(known, source, frame):
            known.previous, known.endpoint = source, endpoint
            return
        here = structs.replace(frame, path=(*frame.path, state.id), hops_left=min(frame.hops_left, HOPS_MAX) - 1)
        budget_ns = min(frame.budget_ms * NS_PER_MS, BUDGET_NS_MAX) - HOP_RESERVE_NS
        pending = Pending(here, state.now_ns + budget_ns, state.now_ns, source, None, endpoint.host, endpoint)
        if known is not None or state.id in frame.path:
            refused = endings.NO_WAY, "the request has been here before"
        elif frame.hops_left <= 0:
            refused = endings.HOPS_SPENT, "the request took too many hops"
        elif budget_ns <= 0:
            refused = endings.TIME_SPENT, "the time of the request was up on its way"
        else:
            self._take_in(pending)
            return
        give(state, pending, pending.refusal(state.id, *refused))

    def _is_repeated(self, known: Pending, source: NodeId, frame: RequestFrame) -> bool:
        """A request that is under way here comes again because its first way back is lost: it must not run twice.

        It is something else if it ran in a circle, or if it is the second way of a hedge, which is to end elsewhere.
        """
        if known.previous is None or self._state.id in frame.path:
            return False
        return known.previous == source or not frame.other_way

    def on_reply(self, source: NodeId, reply: ReplyFrame) -> None:
        """A neighbour answers. Only one that the request went to is believed."""
        pending = self._room.get(reply.id)
        way = pending.way_to(source) if pending is not None else None
        if pending is None or way is None:
            self._state.count("mpreg_replies_unexpected_total")
            return
        self._judge(way, ok=reply.code not in ("no_route", "timeout", "overloaded"))
        self._record_reply(pending, way, reply)
        if reply.code in _RETRIED or (reply.code and self._may_retry(pending, way, reply)):
            self._fail(pending, way, reply)
        else:
            self._finish(pending, reply, way)

    def on_handled(
        self, call: str, code: str, payload: bytes, message: str, *, delivered: bool = True, client: str = ""
    ) -> None:
        """A handler of this node returned (empty code) or failed; if not `delivered`, it certainly did nothing.

        If a `client` refused the call, or was lost with it, another one may take it, here or elsewhere.
        """
        pending = self._room.get(call)
        way = pending.way_to(HERE) if pending is not None else None
        if pending is None or way is None:
            return  # the request has ended, or is elsewhere
        reply = ReplyFrame(
            id=call,
            code=code,
            payload=payload,
            where=self._state.id,
            path=pending.frame.path,
            message=message,
            delivered=delivered,
            instance=way.client or way.cluster,
        )
        self._record_reply(pending, way, reply)
        if client or (not delivered and code in _RETRIED) or (code and self._may_retry(pending, way, reply)):
            self._programs.over(call)
            self._fail(pending, way, reply)
            return
        if pending.previous is not None and delivered:
            self.answered.keep(self._state.now_ns, call, reply, pending.deadline_ns, size_of(reply))
        self._finish(pending, reply, way)

    def _record_reply(self, pending: Pending, way: Way, reply: ReplyFrame) -> None:
        """A refusal says nothing about a backend's health. An error that blames the request is a good answer."""
        if way.backend is None:
            return
        if not reply.code or reply.code not in _FAULTS:
            if reply.delivered or not reply.code:
                self._record(pending, way, "rejected" if reply.code else "ok")
        elif reply.delivered:
            self._record(pending, way, "timeout" if reply.code == "timeout" else "error", reply.message)
        elif reply.code == "unavailable" and reply.message != DRAINS:
            self._record(pending, way, "refused" if way.cluster else "error", reply.message)

    def _record(self, pending: Pending, way: Way, result: Result, message: str = "") -> None:
        if way.backend is not None:
            frame = pending.frame
            is_sample = frame.cluster is None and not frame.is_retry and pending.error is None
            caller = (frame.path[0], frame.client) if is_sample else None
            self._breakers.record(way.backend, caller, way.sent_ns, result, message)

    def _may_retry(self, pending: Pending, way: Way, reply: ReplyFrame) -> bool:
        """An idempotent request whose handler failed goes to one more instance, within the retry budget."""
        health, frame = way.backend.service if way.backend is not None else None, pending.frame
        if health is None or len(health.backends) < 2 or reply.code not in _FAULTS or not frame.idempotent:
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
        """The transport could not reach a routing port: what was sent there may have been delivered or not."""
        for pending, way in self._open_ways():
            if self._state.is_routed_at(way.to, endpoint):
                self._lose(pending, way, "cannot be reached")

    def on_unsent(self, to: Endpoint, envelope: Envelope, why: str) -> None:
        """A request goes another way. Whoever waits for an answer hears at once that it is lost."""
        message = _sent.decode(envelope.body) if envelope.channel == REQUEST_CHANNEL else None
        if isinstance(message, ReplyFrame):
            if message.payload and not why:  # a short refusal may find room
                self._state.send((to,), REQUEST_CHANNEL, "routing", no_room(message.id, self._state.id))
            elif why:
                self._state.count("mpreg_replies_lost_total")
        elif isinstance(message, RequestFrame) and (pending := self._room.get(message.id)) is not None:
            for way in pending.ways:
                if self._state.is_routed_at(way.to, to):
                    self._fail(pending, way, self._unsent(pending, way, why))

    def _on_member(self, stack: PoolStack, event: MemberChanged) -> None:
        if event.change in ("failed", "left"):
            self.on_gone(event.member.id)

    def on_gone(self, node: NodeId) -> None:
        """A member failed or left: what may be asked twice goes elsewhere; the rest may still be answered."""
        self._holding.on_gone(node)
        for pending, way in self._open_ways():
            if way.to == node and pending.frame.idempotent:
                self._lose(pending, way, "is gone")

    def _open_ways(self) -> list[tuple[Pending, Way]]:
        return [(pending, way) for pending in self._room for way in pending.ways if way.to != HERE]

    def _lose(self, pending: Pending, way: Way, why: str) -> None:
        self._judge(way, ok=False)
        message = f"{way.to} {why}, and the request had been sent to it"
        self._fail(pending, way, pending.refusal(self._state.id, endings.NODE_LOST, message))

    def _fail(self, pending: Pending, way: Way, reply: ReplyFrame) -> None:
        """A way brought no answer. Another one may: the second one that is open, or the next best."""
        if not pending.close(way, reply):
            return
        if pending.previous is None and (reply.delivered or reply.message == DRAINS):
            self._holding.expect(pending.frame, LOST_NS)
        has_spoken = reply.where == pending.frame.node and pending.frame.service.startswith(INTERNAL)
        may_repeat = pending.frame.idempotent or not pending.doubt
        in_time = pending.deadline_ns > self._state.now_ns
        is_full = reply.code == endings.FULL.code
        if is_full and way.backend is not None:  # one more try is free, because that is how requests spill
            pending.overloads += 1
            may_repeat = may_repeat and (pending.overloads == 1 or self._is_in_budget(way.backend.service))
        if may_repeat and in_time and not has_spoken:  # a node that was asked about itself will not change its word
            if not self._open(pending):
                return  # it goes another way
            if not is_full and pending.error is None and self._hold(pending, reply.message):
                return  # it waits for one; to wait for who is full would make that worse
        self._finish(pending, pending.error or reply)

    def clean(self) -> None:
        """Forget answers that nobody asks for any more."""
        self.answered.expire(self._state.now_ns)

    def on_deadline(self) -> None:
        """End what nobody waits for any more, look again for a way, and go second ways."""
        now_ns = self._state.now_ns
        for pending in self._room.due(now_ns):
            if pending.deadline_ns <= now_ns:
                self._give_up(pending)
            elif not pending.ways:
                self._seek(pending)
            elif (way := next((it for it in pending.ways if 0 < it.expires_ns <= now_ns), None)) is not None:
                self._record(pending, way, "timeout")
                self._abandon(pending, way)
                self._fail(pending, way, pending.refusal(self._state.id, endings.NO_ANSWER, endings.NO_ANSWER.when))
            elif pending.hedge_ms and pending.hedge_ns <= now_ns:
                pending.hedge_ms = 0
                if pending.way_to(HERE) is None and not self._open(pending):
                    self._state.count("mpreg_requests_hedged_total")

    def _give_up(self, pending: Pending) -> None:
        if not pending.ways:
            self._end(pending, endings.TIME_SPENT, f"no way in time: {pending.why}")
            return
        for way in pending.ways:
            self._judge(way, ok=False)
            self._record(pending, way, "timeout")
        waiting = " and ".join(way.to or "the handler" for way in pending.ways)
        self._end(pending, endings.NO_ANSWER, f"no reply in time from {waiting}")

    # where to

    def _take_in(self, pending: Pending) -> None:
        why = self._room.enter(pending)
        if why:
            give(self._state, pending, self.notes.add(pending, self._full(pending, why), len(self._room)))
            return
        if pending.frame.idempotent:
            pending.hedge_ms = pending.frame.hedge_ms
        self._seek(pending)

    def _seek(self, pending: Pending) -> None:
        why = self._open(pending)
        if why and not self._hold(pending, why):
            self._end(pending, endings.DRAINING if why == DRAINS else endings.NO_WAY, why)

    def _open(self, pending: Pending) -> str:
        """Go the best way that is left; else say why there is none."""
        why = self.sending.open_way(pending)
        if pending.ways and pending.ways[-1].expires_ns and not pending.hedge_ms:
            self._room.look_at(pending, pending.ways[-1].expires_ns)
        elif pending.hedge_ms and pending.hedge_ns > self._state.now_ns:
            self._room.look_at(pending, pending.hedge_ns)
        return why

    def _hold(self, pending: Pending, why: str) -> bool:
        """Wait for a way, if one may come soon."""
        is_final = why == DRAINS and (pending.previous is not None or pending.frame.node is not None)
        wait_ns = None if is_final else self._holding.wait_ns(pending)
        if wait_ns is None:
            return False
        pending.why, pending.holds, pending.tried, pending.failed = why, pending.holds + 1, frozenset(), None
        self._room.look_at(pending, self._state.now_ns + wait_ns)
        return True

    # the end

    def _end(self, pending: Pending, ending: endings.Ending, message: str) -> None:
        """There is no answer."""
        self._finish(pending, pending.refusal(self._state.id, ending, message))

    def _full(self, pending: Pending, why: str) -> ReplyFrame:
        """The refusal of a request that finds no room. It says when the requests that are here will have made some."""
        retry_after_ms = round(min(RETRY_AFTER_MS_MAX, max(RETRY_AFTER_MS_MIN, self._stay_ns / NS_PER_MS)))
        return pending.refusal(self._state.id, endings.FULL, why, retry_after_ms)

    def _unsent(self, pending: Pending, way: Way, why: str) -> ReplyFrame:
        if not why:
            return self._full(pending, f"too many bytes wait for {way.to}")
        self._judge(way, ok=False)
        return pending.refusal(self._state.id, endings.NO_WAY, f"{way.to} cannot be reached: {why}")

    def _finish(self, pending: Pending, reply: ReplyFrame, by: Way | None = None) -> None:
        """The request is over. If the answer came `by` one of two ways, the other one was too slow."""
        self._room.leave(reply.id)
        if by is not None and len(pending.ways) > 1:
            for way in pending.ways:
                if way is not by:
                    self._record(pending, way, "abandoned")
        if reply.code and by is not None and pending.error is not None:
            reply = structs.replace(reply, was_retried=True)
        stay_ns = self._state.now_ns - pending.started_ns
        is_timed = pending.frame.service not in WAITS
        if is_timed:
            self._stay_ns += (stay_ns - self._stay_ns) / STAYS_COUNTED
        if reply.code not in _RETRIED:
            self._holding.expect(pending.frame, GONE_NS)
        if reply.code and pending.doubt and not reply.delivered:
            message = f"{reply.message}; an earlier try may have run: {pending.doubt}"
            reply = structs.replace(reply, message=message[:ERROR_CHARACTERS_MAX], delivered=True)
        if pending.way_to(HERE) is not None:
            self._programs.over(reply.id)
        if reply.code or pending.frame.trace or (is_timed and stay_ns >= SLOW_NS):
            reply = self.notes.add(pending, reply, len(self._room))
        give(self._state, pending, reply)

    def _judge(self, way: Way, *, ok: bool) -> None:
        """Tell the router how one of its ways did. A way to a handler here is in no pool."""
        stack = self._state.stacks.get(way.pool)
        if stack is not None:
            if not ok:
                self._state.paths.doubt(way.to, "routing")
            stack.router.call("on_outcome", way.to, ok, self._state.now_ns - way.sent_ns)


_sent = MessageDecoder((RequestFrame, ReplyFrame, CancelFrame))
_FAULTS = frozenset((
    "handler_failed", "unavailable", "timeout", "no_route", "overloaded", "request_failed", "budget_spent", "no_quorum",
    "internal", "storage", "transport",
))  # fmt: skip
"""Errors that may be the fault of the instance, or of what it depends on."""

_RETRIED = frozenset(("no_route", "overloaded", "unavailable", "timeout"))
"""Outcomes after which another way is worth a try."""
