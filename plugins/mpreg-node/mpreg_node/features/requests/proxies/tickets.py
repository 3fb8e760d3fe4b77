"""The tickets that this node fetches from other hubs before its requests need them.

Each hub on a request's path makes a part of the choice, and the last one issues the ticket. The node fetches as many
as it has just used. Steady traffic thus waits for no hub, and has the shares, probes and canaries of the hubs' own
requests. If the instances are far, the node also goes on fetching for a flow that has paused.
"""

from collections import deque
from collections.abc import Callable
from functools import partial

from msgspec import Struct, field

from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.proxies.hubs import CALL_S, Hubs
from mpreg_node.features.requests.proxies.messages import FAR_MS, KEPT, PICKS_MAX, WARM_NS, PickCall, Picked, Ticket
from mpreg_node.features.requests.proxies.picks import Pick, RouteState
from mpreg_node.features.requests.routing.planner import Planner
from mpreg_node.features.shared.bounded_cache import BoundedCache
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

TICKET_NS, EARLY_NS = 500 * NS_PER_MS, 100 * NS_PER_MS
"""A ticket is valid for this long, plus the time of a fetch. The next fetch is due so much before the former ends."""

WARM_FLOWS_MAX, WARM_TICKETS = 64, 4
"""With more flows, none is fetched for during a pause. Else each gets so many tickets."""

CLAIMED_NS, CLAIMED_MAX = 10 * NS_PER_S, 4_096
"""A service is taken to need claims for this long after a ticket that did."""

type Flow = tuple[str, RouteState | None, tuple[str, ...]]
"""The next hub, the route, and the backends to avoid."""


class Stock(Struct, eq=False):
    """The tickets of one flow, each with its expiry, and the times of the flow's latest requests."""

    pick: Pick
    avoid: tuple[str, ...]
    tickets: deque[tuple[int, Ticket]] = field(default_factory=deque)
    requests: deque[int] = field(default_factory=lambda: deque(maxlen=PICKS_MAX))
    waiting: dict[Callable[[Picked], None], None] = {}
    is_fetching: bool = False
    is_far: bool = False
    took_ns: int = 0
    failure: Picked | None = None
    """Of the last fetch, like the two before."""


class Tickets:
    """The stocks of one node."""

    def __init__(self, state: NodeState, planner: Planner, hubs: Hubs) -> None:
        self._state, self._planner, self._hubs = state, planner, hubs
        self._stocks: dict[Flow, Stock] = {}
        self._claimed: BoundedCache[str, bool] = BoundedCache(CLAIMED_MAX)  # True if its hubs lend slots
        self.timers: TimerQueue[Stock] = TimerQueue(self._review)

    def lends(self, service: str) -> bool | None:
        """Return None if a service needs no claims. Else return True if this node may keep their slots."""
        return self._claimed.get(self._state.now_ns, service)

    def on_ticket(self, pick: Pick, ticket: Ticket) -> None:
        """Learn from a ticket whether later requests need claims."""
        now_ns, known = self._state.now_ns, self.lends(pick.service)
        lends = ticket.lending in ("later", *KEPT) if ticket.leases else known is not False
        if ticket.needs_lease:
            self._claimed.keep(now_ns, pick.service, lends, now_ns + CLAIMED_NS)
        if ticket.streams and ticket.leases:
            self._planner.on_ticket(pick.service, pick.key, "lent" if lends else "claimed" if ticket.lending else "")
        elif known is None and not ticket.streams:
            self._planner.on_ticket(pick.service, pick.key, "")

    def stock(self, pick: Pick, avoid: tuple[str, ...]) -> Stock:
        """Return the stock for a new request."""
        flow, now_ns = (pick.to, pick.route, avoid), self._state.now_ns
        stock = self._stocks.get(flow) or self._stocks.setdefault(flow, Stock(pick, avoid))
        stock.requests.append(now_ns)
        while stock.requests[0] < now_ns - TICKET_NS // 2 - 2 * stock.took_ns:
            stock.requests.popleft()
        return stock

    def take(self, stock: Stock) -> Ticket | None:
        """Return a ticket if there is one, and fetch more in time."""
        tickets, now_ns = stock.tickets, self._state.now_ns
        while tickets and tickets[0][0] < now_ns:
            tickets.popleft()
        ticket = tickets.popleft()[1] if tickets else None
        if ticket is None or 2 * len(tickets) + 1 < len(stock.requests):
            self._fetch(stock, len(stock.requests))
        return ticket

    def _fetch(self, stock: Stock, count: int) -> None:
        if not stock.is_fetching:
            assert stock.pick.route is not None
            stock.is_fetching = True
            self.timers.cancel(stock)
            call = PickCall(stock.pick.route, min(PICKS_MAX, max(count, len(stock.waiting))), stock.avoid, CALL_S)
            self._hubs.pick(stock.pick.to, call, partial(self._on_picked, stock, self._state.now_ns))

    def _on_picked(self, stock: Stock, sent_ns: int, picked: Picked) -> None:
        now_ns, stock.took_ns = self._state.now_ns, self._state.now_ns - sent_ns
        for ticket in dict.fromkeys(picked.tickets):
            self.on_ticket(stock.pick, ticket)
        fresh = deque(picked.tickets)
        stock.failure, stock.is_far = None if fresh else picked, any(it.rtt_ms >= FAR_MS for it in fresh)
        while stock.waiting and (fresh or stock.failure):
            then = next(iter(stock.waiting))
            del stock.waiting[then]
            then(stock.failure or Picked([fresh.popleft()]))
        stock.tickets = deque(it for it in stock.tickets if it[0] > now_ns)
        stock.tickets.extend((now_ns + TICKET_NS + stock.took_ns, ticket) for ticket in fresh)
        stock.is_fetching = False
        self.timers.set(stock, now_ns + TICKET_NS - EARLY_NS)
        if stock.waiting or (not stock.tickets and self._is_warm(stock)):
            self._fetch(stock, WARM_TICKETS)

    def _is_warm(self, stock: Stock) -> bool:
        is_used = stock.is_far and self._state.now_ns < stock.requests[-1] + WARM_NS and not self._state.draining
        return is_used and len(self._stocks) <= WARM_FLOWS_MAX and self.lends(stock.pick.service) is not False

    def _review(self) -> None:
        """Fetch for the flows that have paused, and forget them after a while."""
        now_ns = self._state.now_ns
        for stock in self.timers.pop_due(now_ns):
            if self._is_warm(stock):
                self._fetch(stock, max(WARM_TICKETS, len(stock.requests)))
            elif stock.tickets and stock.tickets[-1][0] > now_ns:
                self.timers.set(stock, stock.tickets[-1][0])
            else:
                del self._stocks[stock.pick.to, stock.pick.route, stock.avoid]
