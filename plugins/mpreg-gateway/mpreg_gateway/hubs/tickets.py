"""Gets the picks of other hubs, and returns the outcomes to their circuit breakers.

Each hub on a request's path makes a part of the choice. So a call for picks follows that path, and the last hub issues
a ticket for each pick. A gateway fetches as many tickets as it has just used, before it needs them. Steady traffic thus
waits for no hub, and has the shares, probes and canaries of the hubs' own requests. `leases.py` has the exceptions.
"""

import time
from collections import Counter, deque
from collections.abc import Callable, Iterable
from contextlib import closing, suppress

import anyio
from anyio.abc import TaskGroup
from msgspec import structs

from mpreg_client.wire.services import GATEWAY_PICK, GATEWAY_REPORT
from mpreg_core import MpregError, NoRouteError, NotFoundError
from mpreg_core.units import MS_PER_S, ns
from mpreg_gateway.hubs.calls import (
    MESSAGE_CHARACTERS_MAX,
    OUTCOMES_MAX,
    PICKS_MAX,
    OpenStreams,
    Outcome,
    PickCall,
    Picked,
    Report,
    Ticket,
    ask,
    decode,
    encode,
)
from mpreg_gateway.options import TIMEOUT_S_MAX
from mpreg_node import FeatureAccess, InstanceSearch, LoadBalancer, NoRoom, Pick, Result, RouteState

PICK_S, NEXT_HOP_SHARE = 3.0, 0.7
"""Timeout of a call for picks. A hub gives the next one a share of its own time, so that it can still try another."""

HUBS_TRIED_MAX = 3

TICKET_S = 0.5
"""Lifetime of a fetched ticket. A change at another hub reaches the gateway's requests that much later."""

REPORT_EVERY_S, REPORT_S = 0.05, 3.0
RENEW_S = 2.0
"""Interval of the reports of open streams while their numbers stay the same."""


class Resolver:
    """Turns this node's picks into tickets, by asking the next hubs."""

    def __init__(self, balancer: LoadBalancer, access: FeatureAccess, networks: tuple[str, ...]) -> None:
        self._balancer = balancer
        self._access = access
        self._networks = networks
        self._id = access.node.status().node.id

    async def fetch(self, pick: Pick, count: int, avoid: tuple[str, ...] = (), timeout_s: float = PICK_S) -> Picked:
        """Ask the next hub of a pick for tickets."""
        assert pick.route is not None
        return await self._ask(pick, PickCall(pick.route, count, avoid, timeout_s))

    async def lease(self, pick: Pick, route: RouteState, avoid: tuple[str, ...], timeout_s: float = PICK_S) -> Picked:
        """Ask for the ticket of one request. Unless it may go elsewhere, it waits there as long as it can."""
        if not route.may_spill:
            timeout_s = min(TIMEOUT_S_MAX, PICK_S + route.budget_ms / MS_PER_S)
        return await self._ask(pick, PickCall(route, 1, avoid, timeout_s, wants_lease=True))

    async def _ask(self, pick: Pick, call: PickCall) -> Picked:
        try:
            picked: Picked = await ask(self._access, pick.to, GATEWAY_PICK, call, Picked, call.timeout_s)
        except NotFoundError:
            return Picked([], f"{pick.to} runs an older release, or lacks the plugin gateway; upgrade it")
        except MpregError as error:
            return Picked([], f"{pick.to} picked no instance: {error.message}", error.code == "timeout")
        return picked

    async def on_pick(self, payload: bytes) -> bytes:
        """Answer a `PickCall`. If the next hubs have no instance, pick again without them."""
        call: PickCall = decode(payload, PickCall)
        avoid, reason = call.avoid, ""
        with anyio.move_on_after(call.timeout_s * (1 - NEXT_HOP_SHARE)):
            await self._balancer.prepare_picks(call.route)
        if call.wants_lease and call.route.path:
            return encode(await self._lease(call))
        for _ in range(HUBS_TRIED_MAX):
            try:
                picks = self._balancer.continue_picks(call.route, call.count, avoid)
            except NoRouteError as error:
                return encode(Picked([], reason or error.message))
            picked = await self._resolve(picks, call.avoid, call.timeout_s * NEXT_HOP_SHARE)
            if picked.tickets:
                return encode(picked)
            avoid, reason = (*avoid, *dict.fromkeys(pick.key for pick in picks)), picked.reason
        return encode(Picked([], reason))

    async def _lease(self, call: PickCall) -> Picked:
        """Wait for a slot, here or behind another hub, and lease it to the gateway."""
        avoid, reason, timeout_s = call.avoid, "", min(PICK_S, call.timeout_s * NEXT_HOP_SHARE)
        try:
            with closing(InstanceSearch.continued(self._balancer, call.route)) as search:
                while not isinstance(attempt := await search.next(avoid), NoRoom):
                    with attempt:
                        pick, route = attempt.pick, search.route
                        picked = (
                            await self.lease(pick, route, call.avoid, timeout_s)
                            if route
                            else Picked([self._ticket(pick)])
                        )
                        if picked.tickets:
                            ticket, lease = self._passed(picked.tickets[0], pick), attempt.lease(call.route.path[0])
                            return Picked([structs.replace(ticket, leases=(*ticket.leases, (self._id, lease)))])
                        if picked.no_room is not None:
                            search.on_refusal(attempt, picked.no_room)
                        else:
                            attempt.end("timeout" if picked.is_timeout else None)
                            avoid, reason = (*avoid, pick.key), picked.reason
        except NoRouteError as error:
            return Picked([], reason or error.message)
        return Picked([], attempt.message, no_room=attempt)

    def _ticket(self, pick: Pick) -> Ticket:
        """Return the ticket for an endpoint of this node."""
        host = self._access.node.status().node.routing.rpartition(":")[0].strip("[]")
        ticket = Ticket(pick.service, pick.key, pick.endpoint, self._id, host, self._networks)
        return structs.replace(ticket, concurrency=pick.concurrency, streams=pick.streams)

    def _passed(self, ticket: Ticket, pick: Pick) -> Ticket:
        """Add this node's pick to a ticket."""
        own = ((self._id, pick.service, pick.key),) if pick.is_tracked else ()
        return structs.replace(
            ticket,
            breakers=(*own, *ticket.breakers),
            is_last_resort=ticket.is_last_resort or pick.is_last_resort,
            needs_lease=ticket.needs_lease or pick.needs_lease,
        )

    async def _resolve(self, picks: list[Pick], avoid: tuple[str, ...], timeout_s: float) -> Picked:
        """Return the tickets in the order of the picks, so that any first part of them has the right shares."""
        tickets: dict[Pick, deque[Ticket]] = {}
        reasons = [""]

        async def resolve(pick: Pick, count: int) -> None:
            if pick.endpoint:
                found = [self._ticket(pick)] * count
            else:
                picked = await self.fetch(pick, count, avoid, timeout_s)
                found = picked.tickets
                reasons[0] = picked.reason or reasons[0]
                if picked.is_timeout:  # no ticket will report it
                    self._balancer.record(self._id, [(pick.service, pick.key, "timeout", "", ns(timeout_s), True)])
            tickets[pick] = deque(self._passed(it, pick) for it in found)

        async with anyio.create_task_group() as tasks:
            for pick in dict.fromkeys(picks):
                tasks.start_soon(resolve, pick, picks.count(pick))
        return Picked([tickets[pick].popleft() for pick in picks if tickets[pick]], reasons[0])

    def on_report(self, origin: str, payload: bytes) -> bytes:
        """Answer a `Report`."""
        report: Report = decode(payload, Report)
        self._balancer.record(origin, report.outcomes)
        if report.held or report.ended:
            self._balancer.renew(origin, report.held, report.ended)
        if report.streams is not None:
            self._balancer.record_streams(origin, report.streams)
        return encode(None)


class Stock:
    """The tickets of one flow, each with its expiry, and the times of the flow's latest requests."""

    def __init__(self, avoid: tuple[str, ...]) -> None:
        self.avoid = avoid
        self.expires = 0.0  # of the last fetch
        self.tickets: deque[tuple[float, Ticket]] = deque()
        self.requests: deque[float] = deque(maxlen=PICKS_MAX)
        self.waiting = 0
        self.fetched: anyio.Event | None = None  # set while a fetch is running
        self.failure: Picked | None = None  # of the last fetch


class Tickets:
    """A gateway's prefetched tickets, and its outcomes that are not reported yet. `on_lost` counts lost outcomes."""

    def __init__(
        self, resolver: Resolver, access: FeatureAccess, tasks: TaskGroup, on_lost: Callable[[int], None]
    ) -> None:
        self._resolver = resolver
        self._access = access
        self._tasks = tasks
        self._on_lost = on_lost
        self._stocks: dict[tuple[str, RouteState | None, tuple[str, ...]], Stock] = {}
        self._outcomes: dict[str, list[Outcome]] = {}  # by node
        self._streams: dict[str, list[OpenStreams]] = {}  # as each node was last told
        self._renew_at = 0.0

    async def take(self, pick: Pick, avoid: tuple[str, ...], *, is_retry: bool) -> Ticket | Picked:
        """Return a ticket of the pick's next hub, or its response without one. A retry gets a fresh one.

        The surplus of the instances in `avoid` has a stock of its own, which also remembers that there is no other.
        """
        if is_retry:
            picked = await self._resolver.fetch(pick, 1, avoid)
            return picked.tickets[0] if picked.tickets else picked
        flow, now = (pick.to, pick.route, avoid), time.monotonic()
        stock = self._stocks.get(flow) or self._stocks.setdefault(flow, Stock(avoid))
        stock.requests.append(now)
        while stock.requests[0] < now - TICKET_S / 2:
            stock.requests.popleft()
        while stock.tickets and stock.tickets[0][0] < now:
            stock.tickets.popleft()
        if avoid and stock.failure is not None and not stock.tickets:
            if stock.expires < now:
                self._refill(stock, pick)
            return stock.failure
        while not stock.tickets:
            stock.waiting += 1
            try:
                await self._refill(stock, pick).wait()
            finally:
                stock.waiting -= 1
            if stock.failure is not None and not stock.tickets:
                return stock.failure
        _, ticket = stock.tickets.popleft()
        if len(stock.tickets) < len(stock.requests) // 2:
            self._refill(stock, pick)
        return ticket

    def _refill(self, stock: Stock, pick: Pick) -> anyio.Event:
        if stock.fetched is None:
            stock.fetched = anyio.Event()
            self._tasks.start_soon(self._fetch, stock, pick, stock.fetched)
        return stock.fetched

    async def _fetch(self, stock: Stock, pick: Pick, fetched: anyio.Event) -> None:
        picked = await self._resolver.fetch(pick, min(PICKS_MAX, max(stock.waiting, len(stock.requests))), stock.avoid)
        expires = stock.expires = time.monotonic() + TICKET_S
        stock.tickets.extend((expires, ticket) for ticket in picked.tickets)
        stock.failure, stock.fetched = None if picked.tickets else picked, None
        fetched.set()

    def report(self, ticket: Ticket, result: Result, message: str, took_ns: int, *, is_sample: bool) -> None:
        """Queue an outcome for the breakers of a ticket. A refused connection says nothing about the hubs between."""
        message = message[:MESSAGE_CHARACTERS_MAX]
        for node, service, key in ticket.breakers:
            if result == "refused" and node != ticket.hub:
                continue
            if node not in self._outcomes:
                self._outcomes[node] = []
                self._tasks.start_soon(self._send, node)
            if len(self._outcomes[node]) < OUTCOMES_MAX:
                self._outcomes[node].append((service, key, result, message, took_ns, is_sample))
            else:
                self._on_lost(1)

    async def _send(self, node: str) -> None:
        await anyio.sleep(REPORT_EVERY_S)
        outcomes = self._outcomes.pop(node)
        try:
            await ask(self._access, node, GATEWAY_REPORT, Report(outcomes), None, REPORT_S)
        except MpregError:
            self._on_lost(len(outcomes))

    def report_streams(self, streams: Iterable[tuple[Ticket, bool]], now: float) -> None:
        """Tell the hubs of all open responses. Each has its ticket, and whether it is quiet."""
        counts = Counter(
            (breaker, is_quiet) for ticket, is_quiet in streams if not ticket.leases for breaker in ticket.breakers
        )
        reports: dict[str, list[OpenStreams]] = {node: [] for node in self._streams}
        for breaker in sorted({breaker for breaker, _ in counts}):
            (node, service, key), quiet = breaker, counts[breaker, True]
            reports.setdefault(node, []).append((service, key, counts[breaker, False] + quiet, quiet))
        if is_due := now >= self._renew_at:
            self._renew_at = now + RENEW_S
        for node, report in reports.items():
            if is_due or report != self._streams.get(node):
                self._tasks.start_soon(self._send_streams, node, report)
        self._streams = {node: report for node, report in reports.items() if report}

    async def _send_streams(self, node: str, streams: list[OpenStreams]) -> None:
        with suppress(MpregError):  # the next one replaces it
            await ask(self._access, node, GATEWAY_REPORT, Report([], streams), None, REPORT_S)

    def sweep(self, now: float) -> None:
        """Forget the flows without recent requests."""
        for flow, stock in list(self._stocks.items()):
            if stock.fetched is None and stock.requests[-1] < now - TICKET_S:
                del self._stocks[flow]
