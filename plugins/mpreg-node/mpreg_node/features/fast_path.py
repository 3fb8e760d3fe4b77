"""The fast path of requests through a hub: a route is decided once for a flow, and a request keeps little state.

It takes the common case alone: the first attempt of a request for a service, which goes to a client of this node or to
a next hop, and soon succeeds. Such a request has no timer and no slot in admission control.

Before anything else can happen to it, the request is *promoted*: it gets the state that `Requests` and `Clients` would
have given it, and they go on. That is so for an error, a cancellation, a lost connection, and at the age `YOUNG_NS`.
So the rules for failures exist once, and none is here.
"""

from collections.abc import Hashable

from msgspec import Struct, structs

from mpreg_client.wire.frames import Answer, Call, ClientRequest, Handled
from mpreg_client.wire.services import UNCOUNTED
from mpreg_core.contracts.events import RequestDone
from mpreg_core.frames.codec import CLIENT_CHANNEL
from mpreg_core.ids import NodeId
from mpreg_core.limits import HOPS_MAX, REQUEST_BYTES_MAX, REQUEST_TIMEOUT_S_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import MS_PER_S, NEVER_NS, NS_PER_MS
from mpreg_node.features.clients.clients import CLIENTS, Clients
from mpreg_node.features.clients.services import ClientServices
from mpreg_node.features.clients.session import ClientSession
from mpreg_node.features.requests.balancer import BackendChoice, BalancerPlan
from mpreg_node.features.requests.breakers import Caller
from mpreg_node.features.requests.frames import ReplyFrame, RequestFrame, Waypoint
from mpreg_node.features.requests.hold_policy import GONE_NS, HoldPolicy
from mpreg_node.features.requests.locator import Candidate
from mpreg_node.features.requests.next_hop import NextHop, next_hop
from mpreg_node.features.requests.planner import Demand
from mpreg_node.features.requests.replies import endpoint_back, size_of
from mpreg_node.features.requests.request_log import SAMPLED
from mpreg_node.features.requests.request_state import HERE, Attempt, PendingRequest
from mpreg_node.features.requests.requests import HOP_RESERVE_NS, REQUESTS, Requests
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState, endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL

ROUTES_NS = 100 * NS_PER_MS
"""Lifetime of the cached routes. The second request of a flow within this time makes its route."""

YOUNG_NS, SWEEP_NS = 300 * NS_PER_MS, 100 * NS_PER_MS
"""A request is promoted at the first sweep after this age: before it can time out, or counts as slow."""

BUDGET_MS_MIN = (YOUNG_NS + SWEEP_NS + HOP_RESERVE_NS) // NS_PER_MS + 1
BUDGET_MS_MAX = round(REQUEST_TIMEOUT_S_MAX * MS_PER_S)

SEEN, SLOW_PATH = "seen", "slow path"
"""In the place of a route: the flow has had one request, or it cannot take the fast path."""

_SUCCESSES = "mpreg_requests_total", (("outcome", "ok"),)
_DRAINING = frozenset(("draining", "stopped"))


class Destination(Struct):
    """A choice of the balancer: a `client` of this node, or else a candidate behind a next hop."""

    candidate: Candidate
    client: ClientSession | None


class Route(Struct):
    """The cached decisions for a flow. `frame` is a request of it without a payload.

    `destinations` has None for a choice that is left to `Requests`. `only` is set if the plan has a single pick.
    `is_reported` is true once the hold policy knows that the flow was served.
    """

    frame: RequestFrame
    plan: BalancerPlan
    demand: Demand
    destinations: dict[tuple[str, str, str], Destination | None] = {}
    only: Destination | None = None
    is_reported: bool = False


class Young(Struct, gc=False):
    """A request on the fast path. It came as `message`: from a `client`, or else from the node `previous`.

    `attempt` is None if a client of this node runs it.
    """

    route: Route
    destination: Destination
    started_ns: int
    deadline_ns: int
    caller: Caller
    message: ClientRequest | RequestFrame
    source: Endpoint
    client: ClientSession | None
    previous: NodeId = ""
    attempt: Attempt | None = None


class FastPath(Feature):
    """Gets requests and their replies first, and leaves to `Requests` and `Clients` what it does not take."""

    def __init__(
        self, state: NodeState, requests: Requests, hold_policy: HoldPolicy, clients: Clients, services: ClientServices
    ) -> None:
        self._state = state
        self._requests = requests
        self._hold_policy = hold_policy
        self._clients = clients
        self._services = services
        self._sessions = clients.sessions
        self._breakers = requests.locator.planner.breakers
        self._path = (state.id,)
        self._routes: dict[Hashable, Route | str] = {}
        self._back: dict[tuple[NodeId, Endpoint], tuple[Endpoint]] = {}  # where the replies to a previous hop go
        self._routes_ns = 0
        self._young: dict[str, Young] = {}  # the oldest first
        self._bytes = 0
        self.due_ns = NEVER_NS
        self.timed = (self,)
        self.frames = {
            CLIENTS: {ClientRequest: self.on_ask, Handled: self.on_handled},
            REQUESTS: {RequestFrame: self.on_request, ReplyFrame: self.on_reply},
        }
        requests.young, requests.promote = self._young, self.promote

    # requests

    def on_ask(self, name: str, source: Endpoint, ask: ClientRequest) -> None:
        """Handle a request of a client."""
        state, client = self._state, self._sessions.get(source)
        if client is not None and ask.target is None and state.now_ns + state.wall_offset_ns < client.may_ask_until_ns:
            caller = state.id, client.name
            route, destination = self._choose((ask.service, ask.scope), ask, caller)
            if route is not None and destination is not None:
                now_ns = client.heard_ns = state.now_ns
                young = Young(
                    route, destination, now_ns, now_ns + ask.budget_ms * NS_PER_MS, caller, ask, source, client
                )
                if self._start(self._requests.new_id(), young, self._path, ask.budget_ms, HOPS_MAX):
                    return
        self._clients.on_message(name, source, ask)

    def on_request(self, previous: NodeId, source: Endpoint, it: RequestFrame) -> None:
        """Handle a request of another node."""
        state, requests = self._state, self._requests
        is_plain = it.path and 0 < it.hops_left <= HOPS_MAX and not (it.route or it.is_retry or it.is_hedge)
        if it.id in self._young:
            self._promote(it.id)
        elif is_plain and state.id not in it.path and not requests.has_seen(it.id):
            key = it.service, it.node, it.cluster, it.hub, it.region, it.served_in, it.zone, it.beyond_pool, it.climb
            caller = it.path[0], it.client
            route, destination = self._choose((*key, it.policy), it, caller)
            if route is not None and destination is not None:
                budget_ns, now_ns = it.budget_ms * NS_PER_MS - HOP_RESERVE_NS, state.now_ns
                young = Young(route, destination, now_ns, now_ns + budget_ns, caller, it, source, None, previous)
                if self._start(it.id, young, (*it.path, state.id), budget_ns // NS_PER_MS, it.hops_left - 1):
                    return
        requests.on_request(previous, source, it)

    def _choose(
        self, key: Hashable, message: ClientRequest | RequestFrame, caller: Caller
    ) -> tuple[Route | None, Destination | None]:
        """Return the route and the destination of a request, if it may take the fast path."""
        state, size = self._state, len(message.payload)
        if (
            message.hedge_ms
            or not BUDGET_MS_MIN <= message.budget_ms <= BUDGET_MS_MAX
            or size > REQUEST_BYTES_MAX
            or (message.trace and message.trace[-1] in SAMPLED)
            or state.phase in _DRAINING
        ):
            return None, None
        if not self._requests.admission.is_light(len(self._young), self._bytes + size):
            self.promote()  # so the limits count all requests
            return None, None
        if state.now_ns >= self._routes_ns:
            self._routes, self._back, self._routes_ns = {}, {}, state.now_ns + ROUTES_NS
        route = self._routes.get(key)
        if not isinstance(route, Route) or route.plan.is_stale:
            if route is None or route == SLOW_PATH:
                self._routes.setdefault(key, SEEN)
                return None, None
            route = self._route(message)
            self._routes[key] = route or SLOW_PATH
            if route is None:
                return None, None
        health = route.plan.health
        if route.only is not None and (health is None or not health.failing):
            return route, route.only
        if health is None:
            return None, None
        turn = health.turn
        choice = route.plan.pick(caller, state.now_ns)
        destination = self._destination(route, choice) if choice is not None else None
        if destination is None:
            health.turn = turn  # so `Requests` picks the same
        return route, destination

    def _route(self, message: ClientRequest | RequestFrame) -> Route | None:
        if isinstance(message, ClientRequest):
            frame = self._clients.frame_of("flow", message, "flow")
        else:
            frame = structs.replace(message, path=(*message.path, self._state.id))
        frame = structs.replace(frame, payload=b"")
        planned = self._requests.locator.plan_of(frame) if frame.service not in UNCOUNTED else None
        if planned is None or planned[0].is_probing:
            return None
        route = Route(frame, *planned)
        if len(route.plan.picks) == 1:
            route.only = self._destination(route, route.plan.picks[0])
        return route

    def _destination(self, route: Route, choice: BackendChoice) -> Destination | None:
        key = choice.key, choice.region, choice.zone
        if key not in route.destinations:
            candidate = self._requests.locator.candidate(route.frame, choice, route.demand)
            client = self._services.serving.get(choice.key) if choice.local is not None else None
            is_taken = choice.local is None or client is not None
            is_ejected = choice.backend is not None and choice.backend.is_ejected
            route.destinations[key] = Destination(candidate, client) if is_taken and not is_ejected else None
        return route.destinations[key]

    def _start(self, request_id: str, young: Young, path: tuple[NodeId, ...], budget_ms: int, hops_left: int) -> bool:
        """Send a request to its destination. Return False if that has no route."""
        state, it, destination = self._state, young.message, young.destination
        if request_id in self._young:  # a member guessed the next id of this node
            self._promote(request_id)
        if destination.client is not None:
            call = Call(request_id, it.service, it.payload, path, budget_ms, young.caller[1], it.trace)
            state.send_to((destination.client.source,), CLIENT_CHANNEL, "routing", call)
        elif not self._forward(request_id, young, path, budget_ms, hops_left):
            return False
        backend = destination.candidate.backend
        if backend is not None:
            if not backend.active:
                backend.progress_ns = young.started_ns
            backend.active += 1
        self._young[request_id] = young
        self._bytes += len(it.payload)
        if self.due_ns == NEVER_NS:
            self.due_ns = young.started_ns + YOUNG_NS
        return True

    def _forward(self, request_id: str, young: Young, path: tuple[NodeId, ...], budget_ms: int, hops_left: int) -> bool:
        state, it, candidate = self._state, young.message, young.destination.candidate
        hop = next_hop(state, young.route.frame, candidate, frozenset(path)) if candidate.key not in path else ""
        if not isinstance(hop, NextHop):
            return False
        route: tuple[Waypoint, ...]
        picked = self._requests.shortcuts.pick(hop, path)
        if picked is None:
            to, frame, route = endpoint_of(hop.member.address, "routing"), hop.frame, ()
            young.attempt = Attempt(hop.member.id, hop.stack.pool, young.started_ns, "", "", candidate.backend)
        else:
            flow, upstream = picked
            upstream.acquire(len(it.payload))
            to, frame, route = upstream.path.endpoint, upstream.scope, upstream.path.rest
            young.attempt = Attempt(
                upstream.path.first, "", young.started_ns, "", "", candidate.backend, 0, to, flow, upstream
            )
        sent = structs.replace(
            frame, id=request_id, payload=it.payload, path=path, hops_left=hops_left, budget_ms=budget_ms,
            idempotent=it.idempotent, client=young.caller[1], trace=it.trace, route=route,
            is_shortcut=picked is not None,
        )  # fmt: skip
        state.send_to((to,), REQUEST_CHANNEL, "routing", sent)
        return True

    # replies

    def on_handled(self, name: str, source: Endpoint, handled: Handled) -> None:
        """Handle the result of a client's handler."""
        young, state = self._young.get(handled.call), self._state
        server = young.destination.client if young is not None else None
        if young is None or server is None or server.source != source:
            self._clients.on_message(name, source, handled)
        elif handled.code or not handled.delivered or state.now_ns - young.started_ns > YOUNG_NS:
            self._promote(handled.call)
            self._clients.on_message(name, source, handled)
        else:
            server.heard_ns, it = state.now_ns, young.message
            self._succeed(handled.call, young)
            if isinstance(it, ClientRequest):
                answer = Answer(it.number, "", handled.payload, state.id, self._path, "", True, 0, server.name)
                self._answer(young, answer)
                return
            reply = ReplyFrame(
                id=it.id, code="", payload=handled.payload, where=state.id, path=(*it.path, state.id), delivered=True,
                instance=server.name,
            )  # fmt: skip
            self._requests.answered.keep(state.now_ns, it.id, reply, young.deadline_ns, size_of(reply))
            self._send_back(young, reply)

    def on_reply(self, source: NodeId, _: Endpoint, reply: ReplyFrame) -> None:
        """Handle the reply of a next hop."""
        young, state = self._young.get(reply.id), self._state
        attempt = young.attempt if young is not None else None
        if young is None or attempt is None or attempt.to != source:
            self._requests.on_reply(source, reply)
        elif reply.code or state.now_ns - young.started_ns > YOUNG_NS:
            self._promote(reply.id)
            self._requests.on_reply(source, reply)
        else:
            took_ns, it = state.now_ns - young.started_ns, young.message
            if attempt.flow is not None and attempt.upstream is not None:
                attempt.upstream.release()
                attempt.upstream.path.is_heard = True
                attempt.flow.on_success(attempt.upstream, state.now_ns, took_ns, len(reply.payload))
            elif (stack := state.stacks.get(attempt.pool)) is not None:
                stack.router.call("on_outcome", source, True, took_ns)
            self._succeed(reply.id, young)
            if isinstance(it, ClientRequest):
                answer = Answer(it.number, "", reply.payload, reply.where, reply.path, "", True, 0, reply.instance)
                self._answer(young, answer)
            else:
                self._send_back(young, reply)

    def _succeed(self, request_id: str, young: Young) -> None:
        del self._young[request_id]
        self._bytes -= len(young.message.payload)
        backend, route = young.destination.candidate.backend, young.route
        if backend is not None:
            backend.active -= 1
            self._breakers.record(backend, young.caller, young.started_ns, "ok")
        if not route.is_reported:
            route.is_reported = True
            self._hold_policy.expect(route.frame, GONE_NS)

    def _send_back(self, young: Young, reply: ReplyFrame) -> None:
        to = self._back.get(key := (young.previous, young.source))
        if to is None:
            to = self._back[key] = (endpoint_back(self._state, young.previous) or young.source,)
        self._state.send_to(to, REQUEST_CHANNEL, "routing", reply)

    def _answer(self, young: Young, answer: Answer) -> None:
        state, it = self._state, young.message
        state.send_to((young.source,), CLIENT_CHANNEL, "routing", answer)
        state.counters[_SUCCESSES] = state.counters.get(_SUCCESSES, 0) + 1
        state.report(RequestDone(it.service, "ok", len(answer.path) - 1, state.now_ns - young.started_ns, it.trace))

    # promotion

    def on_deadline(self) -> None:
        """Promote the requests that are no longer young."""
        now_ns = self._state.now_ns
        for request_id in [name for name, young in self._young.items() if now_ns - young.started_ns >= YOUNG_NS]:
            self._promote(request_id)
        oldest = next(iter(self._young.values()), None)
        self.due_ns = NEVER_NS if oldest is None else max(now_ns + SWEEP_NS, oldest.started_ns + YOUNG_NS)

    def promote(self) -> None:
        """Promote all requests."""
        for request_id in tuple(self._young):
            self._promote(request_id)

    def _promote(self, request_id: str) -> None:
        young, me = self._young.pop(request_id), self._state.id
        it, candidate, server = young.message, young.destination.candidate, young.destination.client
        host = young.source.host
        self._bytes -= len(it.payload)
        if isinstance(it, ClientRequest):
            assert young.client is not None
            frame, answer = self._clients.frame_of(request_id, it, young.client.name), self._clients.answering
            pending = PendingRequest(frame, young.deadline_ns, young.started_ns, None, answer(young.client, it), host)
            young.client.asked[it.number] = request_id
        else:
            frame = structs.replace(it, path=(*it.path, me), hops_left=it.hops_left - 1)
            pending = PendingRequest(
                frame, young.deadline_ns, young.started_ns, young.previous, None, host, young.source
            )
        attempt = young.attempt
        if server is not None:
            attempt = Attempt(HERE, "", young.started_ns, "", server.name, candidate.backend)
            self._services.track(request_id, server)
        assert attempt is not None
        pending.attempts = (attempt,)
        if attempt.upstream is None:
            pending.tried = frozenset((candidate.key, attempt.to or candidate.key))
        self._requests.admission.adopt(pending)
