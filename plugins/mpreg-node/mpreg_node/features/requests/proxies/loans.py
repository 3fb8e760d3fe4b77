"""The slots that this node holds at other hubs for its proxies.

A claim leaves its slot idle for two round trips: until the request has reached the instance, and until the hub has
learnt of its end. So if the hub is far and allows it, the node keeps the slot, and hands it to a later request.
It gives the slot back when the hub recalls it, or when no request has needed it for two round trips. If the proxy
asks for it, the hub may let the node keep one for longer.
"""

from collections.abc import Hashable, Sequence
from functools import partial

from msgspec import Struct, structs

from mpreg_core.ids import NodeId
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.features.requests.proxies.hubs import Hubs
from mpreg_node.features.requests.proxies.leases import LEASE_NS
from mpreg_node.features.requests.proxies.messages import KEPT, Report, Ticket
from mpreg_node.features.requests.proxies.reports import RENEW_NS, Reports
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round, TimerQueue

TRUSTED_NS = (LEASE_NS + RENEW_NS) // 2
"""A spare slot is used only this long after a renewal that has arrived."""


class Loan(Struct, eq=False):
    """The `leases` of one slot, which a request of `flow` has claimed. A recall clears `may_keep`.

    Once it has been kept, its `ticket` has no leases, because the hubs no longer count it as a call.
    """

    ticket: Ticket
    leases: tuple[tuple[NodeId, str], ...]
    flow: Hashable
    may_keep: bool
    renewed_ns: int


class Loans:
    """The loans by their first lease, and the spare ones by service."""

    def __init__(self, state: NodeState, hubs: Hubs, reports: Reports) -> None:
        self._state, self._hubs, self._reports = state, hubs, reports
        self._loans: dict[tuple[NodeId, str], Loan] = {}
        self._spare: dict[str, dict[Loan, None]] = {}
        self._timers: TimerQueue[Loan] = TimerQueue(self._expire)
        self._round = Round(state, lambda: RENEW_NS if self._loans else NEVER_NS, self._renew)
        self.timed = (self._timers, self._round)

    def add(self, ticket: Ticket, flow: Hashable) -> Loan:
        """Renew the leases of a ticket until `release`."""
        loan = Loan(ticket, ticket.leases, flow, ticket.lending in KEPT, self._state.now_ns)
        self._loans[loan.leases[0]] = loan
        self._round.hurry(self._state.now_ns + RENEW_NS)
        return loan

    def take(self, service: str, ticket: Ticket | None, flow: Hashable) -> Loan | None:
        """Return a spare slot at the instance of a ticket, or else of a flow. The last one used comes first."""
        trusted_ns = self._state.now_ns - TRUSTED_NS
        for loan in reversed(self._spare.get(service, {})):
            is_named = ticket is not None and (ticket.hub, ticket.key) == (loan.ticket.hub, loan.ticket.key)
            if (is_named or loan.flow == flow) and loan.renewed_ns > trusted_ns:
                self._unlist(loan)
                return loan
        return None

    def release(self, loan: Loan, keep_alive_ms: int = 0, *, may_keep: bool) -> None:
        """Keep the slot of an attempt that has ended, or give it back at once."""
        is_kept = may_keep and loan.may_keep and not self._state.draining
        for node, lease in loan.leases[is_kept:]:
            self._reports.draft(node).ended.append(lease)
        if not is_kept:
            del self._loans[loan.leases[0]]
            return
        if loan.ticket.leases:
            loan.ticket, loan.leases = structs.replace(loan.ticket, leases=()), loan.leases[:1]
            self._reports.draft(loan.leases[0][0]).kept.append(loan.leases[0][1])
        self.offer(loan, max(2 * loan.ticket.rtt_ms, keep_alive_ms * (loan.ticket.lending == "idle")) * NS_PER_MS)

    def offer(self, loan: Loan, for_ns: int) -> None:
        """Let a request `take` a slot within some time."""
        self._spare.setdefault(loan.ticket.service, {})[loan] = None
        self._timers.set(loan, self._state.now_ns + for_ns)

    def on_recall(self, hub: NodeId, leases: Sequence[str]) -> None:
        """Give slots back: a spare one now, and any other when its request ends."""
        for loan in filter(None, (self._loans.get((hub, lease)) for lease in leases)):
            loan.may_keep = False
            if loan in self._timers:
                self._unlist(loan)
                self.release(loan, may_keep=False)

    def on_drain(self) -> None:
        """Give all slots back."""
        for hub, lease in list(self._loans):
            self.on_recall(hub, (lease,))

    def _unlist(self, loan: Loan) -> None:
        self._timers.cancel(loan)
        spare = self._spare[loan.ticket.service]
        del spare[loan]
        if not spare:
            del self._spare[loan.ticket.service]

    def _expire(self) -> None:
        for loan in self._timers.pop_due(self._state.now_ns):
            self._unlist(loan)
            self.release(loan, may_keep=False)

    def _renew(self) -> None:
        reports: dict[NodeId, Report] = {}
        for loan in self._loans.values():
            for node, lease in loan.leases:
                report = reports.setdefault(node, Report())
                (report.held if loan.ticket.leases else report.kept).append(lease)
        for node, report in reports.items():
            self._hubs.report(node, report, partial(self._on_renewed, node, report, self._state.now_ns))

    def _on_renewed(self, node: NodeId, report: Report, sent_ns: int, has_arrived: bool) -> None:
        for lease in (*report.held, *report.kept) if has_arrived else ():
            if (loan := self._loans.get((node, lease))) is not None:
                loan.renewed_ns = max(loan.renewed_ns, sent_ns)
