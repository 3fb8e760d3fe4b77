"""Finds the instance of a request's next attempt, with a slot.

The node chooses an endpoint or a hub, and lets the request wait. A hub then gives a ticket. If this gateway has no slot
left at that instance, it asks for others, and at last waits for the first of those that it has seen.
"""

from msgspec import Struct, structs

from mpreg_core import InvalidInputError, NoRouteError, UnavailableError
from mpreg_core.api.headers import from_http
from mpreg_core.units import MS_PER_S, seconds
from mpreg_gateway.attempt import LATE_SHARE, Attempts, Pending
from mpreg_gateway.http.exchange import ClientGoneError
from mpreg_gateway.http.refusal import RefusalError
from mpreg_gateway.hubs.calls import Picked, Ticket
from mpreg_gateway.hubs.tickets import Resolver
from mpreg_node import Attempt, InstanceSearch, LoadBalancer, NoRoom

ATTEMPTS_MAX = 8

SAMPLED, DEFERRED_MAX = 3, 8
"""After so many instances without a slot, a request skips those that are known to be full, and then asks no more."""

SKIPPED_MAX = 64
"""Half of the backends that a `PickCall` may avoid."""


class Sources(Struct):
    """What the searches of one port share."""

    node: str
    balancer: LoadBalancer
    resolver: Resolver
    attempts: Attempts


class Search:
    """`failed` has the keys of the backends that have failed the request, and `failure` the last error."""

    failed: tuple[str, ...] = ()
    failure: RefusalError | None = None
    is_delivered = False
    _full: tuple[str, ...] = ()  # the instances that hubs are to avoid
    _deferred: tuple[Ticket, ...] = ()
    _budget_ns = 0

    def __init__(self, sources: Sources, pending: Pending) -> None:
        request = pending.request
        self._sources, self._pending = sources, pending
        self.at_node = InstanceSearch(sources.balancer, request.service, request.tags, request.key)

    def fail(self, key: str, failure: RefusalError, *, is_delivered: bool) -> None:
        """Avoid a backend."""
        self.failure, self.is_delivered = failure, self.is_delivered or is_delivered
        self.failed += (key,)

    def restart(self) -> None:
        """Forget the backends that have failed, after a wait for a route."""
        self.failed, self.failure = (), None

    async def next(self) -> tuple[Attempt, Ticket]:
        """Raises `RefusalError`. `no_route` and `overloaded` mean that no instance has received the request."""
        leases = self._sources.attempts.leases
        while len(self.failed) < ATTEMPTS_MAX:
            is_plain = not (self._budget_ns or self.failed or self._pending.request.service in leases.services)
            local = (self.at_node.try_claim() if is_plain else None) or await self._wait()
            pick = local.pick
            if pick.endpoint:
                return local, Ticket(
                    pick.service, pick.key, pick.endpoint, self._sources.node, concurrency=pick.concurrency
                )
            ticket = None
            try:
                if (ticket := await self._ticket(local)) is not None:
                    return local, ticket
            finally:
                if ticket is None:
                    local.end(None)
        assert self.failure is not None
        raise self.failure

    def _open(self) -> None:
        pending = self._pending
        if not self.at_node.is_open:
            self._budget_ns = self._sources.attempts.budget_ns(pending) or 1
            fields = (line.decode(errors="replace").partition(":") for line in pending.request.head.lines)
            headers = from_http((name, value.strip()) for name, _, value in fields)
            caller, left_s = pending.client.peer[0], seconds(self._budget_ns - pending.waited_ns)
            try:
                self.at_node.open(caller, left_s, priority=pending.request.priority, headers=headers)
            except InvalidInputError:  # they are the application's to judge
                self.at_node.open(caller, left_s, priority=pending.request.priority)

    async def _wait(self) -> Attempt:
        """Wait until the node has a backend."""
        pending = self._pending
        self._open()
        try:
            local = await self.at_node.next(self.failed)
        except NoRouteError as error:
            raise self.failure or RefusalError("no_route", error.message) from None
        except UnavailableError as error:
            raise RefusalError("unavailable", error.message) from None
        if isinstance(local, NoRoom):
            raise self._overloaded(local.message, local.retry_after_ms / MS_PER_S)
        if not (self.at_node.has_deferred or local.pick.endpoint):
            self._deferred = self._full = ()
        if pending.client.stream.is_ended and not pending.request.is_connect:
            local.end(None)
            raise ClientGoneError
        if self._sources.attempts.budget_ns(pending) < min(LATE_SHARE * self._budget_ns, 2 * pending.waited_ns):
            local.end(None)  # it queued before its client's timeout was known
            raise self._overloaded("no instance had room in time; retry later, or add instances", 1.0)
        return local

    def _overloaded(self, why: str, retry_after_s: float) -> RefusalError:
        if self.is_delivered and self.failure is not None:
            return self.failure
        return RefusalError("overloaded", why, retry_after_s=retry_after_s)

    async def _ticket(self, local: Attempt) -> Ticket | None:
        """Return the instance behind the hub of an attempt, or None if the request has to pick again."""
        if local.has_slot:
            return next(it for it in self._deferred if it.key == self.at_node.instance)
        sources, pick, service = self._sources, local.pick, self._pending.request.service
        leases, route = sources.attempts.leases, self.at_node.route
        avoid = (
            tuple(sorted({*self.failed, *self._full})) if self._full else self.failed
        )  # equal searches share tickets
        wants_lease = route is not None and (pick.needs_lease or service in leases.services)
        if len(self._deferred) >= DEFERRED_MAX:
            ticket: Ticket | Picked = Picked([])
        elif route is not None and wants_lease:
            picked = await sources.resolver.lease(pick, route, avoid)
            ticket = picked.tickets[0] if picked.tickets else picked
        else:
            ticket = await sources.attempts.tickets.take(pick, avoid, is_retry=bool(self.failed))
        if isinstance(ticket, Picked):
            self._on_no_ticket(local, ticket)
            return None
        if ticket.needs_lease:
            leases.on_needed(service)
            if not wants_lease:
                self._open()
                return None
        if not (ticket.leases or self._deferred):
            local.claim_remote(ticket.service, ticket.key, ticket.concurrency, ticket.streams)
        return ticket if local.has_slot or await self._claim(local, ticket) else None

    def _on_no_ticket(self, local: Attempt, picked: Picked) -> None:
        if picked.no_room is not None or self._deferred:
            self.at_node.on_refusal(local, picked.no_room)
        else:
            local.end("timeout" if picked.is_timeout else None)
            self.fail(local.pick.key, self.failure or RefusalError("no_route", picked.reason), is_delivered=False)

    async def _claim(self, local: Attempt, ticket: Ticket) -> bool:
        """Take one of the slots that this gateway has at an instance. Without one, the ticket's leases end."""
        leases, pending = self._sources.attempts.leases, self._pending
        leases.hold(ticket)
        try:
            if ticket.is_last_resort and any(not it.is_last_resort for it in self._deferred):
                self.at_node.on_refusal(local, None)
                return False
            local.claim_remote(ticket.service, ticket.key, ticket.concurrency, ticket.streams)
            if not local.has_slot and ticket.leases and ticket.streams:  # the ticket is only good with its lease
                left_s = seconds(max(0, self._budget_ns - pending.waited_ns))
                _, retry_s = await local.wait(
                    pending.client.peer[0], seconds(pending.waited_ns), left_s, may_spill=False
                )
                if not local.has_slot:
                    raise self._overloaded(
                        f"instance {ticket.key} is at its limit; retry later, or add instances", retry_s
                    )
            if not local.has_slot:
                self._defer(local, ticket)
            return local.has_slot
        finally:
            if not local.has_slot:
                leases.release(ticket)

    def _defer(self, local: Attempt, ticket: Ticket) -> None:
        self._open()
        self.at_node.defer(local, ticket.key)
        self._deferred += (structs.replace(ticket, leases=()),)
        self._full += (ticket.key,)
        if len(self._deferred) == SAMPLED:
            self._full += self._sources.balancer.saturated(ticket.service)[:SKIPPED_MAX]
