"""Tells the hubs of a ticket what a proxy has seen: outcomes for their circuit breakers, and the open streams."""

from collections import Counter
from functools import partial

from msgspec import Struct

from mpreg_core.ids import NodeId
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.health.breakers import REASON_CHARACTERS_MAX, SCORED_NS, Backend, Caller, Result
from mpreg_node.features.requests.proxies.hubs import Hubs
from mpreg_node.features.requests.proxies.messages import OUTCOMES_MAX, OpenStreams, Report, Ticket
from mpreg_node.features.requests.streams.open_attempts import OpenAttempt
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Round, TimerQueue

OUTCOMES_NS, STREAMS_NS = 50 * NS_PER_MS, 250 * NS_PER_MS
"""Outcomes are batched for `OUTCOMES_NS`, and open streams are counted every `STREAMS_NS`."""

RENEW_NS = 2 * NS_PER_S
"""Interval at which leases, and unchanged counts of streams, are renewed."""


class Reports:
    """The next report for each hub. `streams` are the open responses that no hub counts by a lease."""

    def __init__(self, state: NodeState, hubs: Hubs) -> None:
        self.state, self._hubs = state, hubs
        self.streams: dict[OpenAttempt, Ticket] = {}
        self._drafts: dict[NodeId, Report] = {}
        self._told: dict[NodeId, list[OpenStreams]] = {}
        self._renew_ns = 0
        self._timers: TimerQueue[NodeId] = TimerQueue(self._send)
        self._round = Round(state, lambda: STREAMS_NS if self.streams or self._told else NEVER_NS, self._count)
        self.timed = (self._round, self._timers)

    def draft(self, node: NodeId, within_ns: int = 0) -> Report:
        """Return the report that a node is to get within some time."""
        if node not in self._drafts or not within_ns:
            self._timers.set(node, self.state.now_ns + within_ns)
        return self._drafts.get(node) or self._drafts.setdefault(node, Report())

    def add(self, ticket: Ticket, caller: Caller | None, result: Result, message: str, took_ns: int) -> None:
        """Report an outcome. A refused connection says nothing about the hubs before the instance's own."""
        for node, service, key in ticket.breakers:
            if result != "refused" or node == ticket.hub:
                outcomes = self.draft(node, OUTCOMES_NS).outcomes
                outcomes.append((service, key, result, message[:REASON_CHARACTERS_MAX], took_ns, caller is not None))
                if len(outcomes) == OUTCOMES_MAX:
                    self._send_to(node)

    def on_open(self, opened: OpenAttempt, ticket: Ticket) -> None:
        """Count a response until it is removed from `streams`."""
        self.streams[opened] = ticket
        self._round.hurry(self.state.now_ns + STREAMS_NS)

    def _count(self) -> None:
        counts = Counter((breaker, it.is_quiet) for it, ticket in self.streams.items() for breaker in ticket.breakers)
        by_node: dict[NodeId, list[OpenStreams]] = {node: [] for node in self._told}
        for breaker in sorted({breaker for breaker, _ in counts}):
            (node, service, key), quiet = breaker, counts[breaker, True]
            by_node.setdefault(node, []).append((service, key, counts[breaker, False] + quiet, quiet))
        if is_due := self.state.now_ns >= self._renew_ns:
            self._renew_ns = self.state.now_ns + RENEW_NS
        for node, streams in by_node.items():
            if is_due or streams != self._told.get(node):
                self.draft(node).streams = streams
        self._told = {node: streams for node, streams in by_node.items() if streams}

    def _send(self) -> None:
        for node in self._timers.pop_due(self.state.now_ns):
            self._send_to(node)

    def _send_to(self, node: NodeId) -> None:
        self._timers.cancel(node)
        report = self._drafts.pop(node)
        self._hubs.report(node, report, partial(self._on_sent, len(report.outcomes)))

    def _on_sent(self, outcomes: int, has_arrived: bool) -> None:
        if outcomes and not has_arrived:
            self.state.count("mpreg_gateway_reports_lost_total", outcomes)


class FarBreakers(Struct):
    """Implements `Judge` by the circuit breakers at the hubs of a ticket."""

    reports: Reports
    ticket: Ticket

    def record(
        self, backend: Backend, caller: Caller | None, sent_ns: int, result: Result, message: str = "", took_ns: int = 0
    ) -> None:
        self.reports.add(self.ticket, caller, result, message, took_ns or self.reports.state.now_ns - sent_ns)

    def record_untimed(self, backend: Backend, caller: Caller | None, sent_ns: int, accepted_ns: int) -> None:
        """A report has no outcome without a latency, and the hubs count the stream anyway."""

    def record_break(self, backend: Backend, caller: Caller | None, sent_ns: int, result: Result, message: str) -> None:
        now_ns = self.reports.state.now_ns
        if result == "error" and (backend.broke_ns is None or now_ns - backend.broke_ns >= SCORED_NS):
            backend.broke_ns = now_ns
            self.record(backend, caller, sent_ns, result, message)
