"""Sends the calls of `messages.py` to other nodes. A response is handled by a timer, never within another request."""

from collections.abc import Callable
from functools import partial

from mpreg_client.wire.outcomes import NOT_SERVED
from mpreg_client.wire.services import GATEWAY_PICK, GATEWAY_REPORT
from mpreg_core.errors import InvalidInputError
from mpreg_core.ids import NodeId
from mpreg_core.limits import REQUEST_TIMEOUT_S_MAX
from mpreg_core.units import NS_PER_MS, ns
from mpreg_node.features.requests.lifecycle.attempt import Attempt
from mpreg_node.features.requests.lifecycle.request_state import Outcome
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.features.requests.proxies.messages import PickCall, Picked, Report, decode, encode
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

CALL_S, NEXT_HOP_SHARE = 3.0, 0.7
"""Timeout of a call. A hub gives the next one a share of its own time, so that it can still try another."""


class Hubs:
    """The calls of one node."""

    def __init__(self, state: NodeState, requests: Requests) -> None:
        self._state, self._requests = state, requests
        self.timers: TimerQueue[Callable[[], None]] = TimerQueue(self._on_deadline)

    def pick(self, hub: NodeId, call: PickCall, then: Callable[[Picked], None]) -> str:
        """Ask a hub for tickets. Return the id of the request, which may be cancelled."""
        entries = (stack.table.get(hub) for stack in self._state.lowest_first())
        call.rtt_ms += next((it.usual_rtt_ns for it in entries if it is not None), 0) // NS_PER_MS
        timeout_ns = ns(min(call.timeout_s, REQUEST_TIMEOUT_S_MAX))
        answer = partial(self._on_picked, hub, then)
        return self._requests.ask(answer, GATEWAY_PICK, encode(call), timeout_ns, node=hub)

    def cancel(self, hub: NodeId, claim: str) -> None:
        """Cancel a claim whose response has come, so that the hub ends its lease."""
        self._requests.dispatcher.cancel(Attempt(claim, 0, to=hub))

    def report(self, node: NodeId, report: Report, then: Callable[[bool], None] | None = None) -> None:
        """Send a report. `then` learns whether it has arrived."""
        self._requests.ask(partial(self._on_reported, then), GATEWAY_REPORT, encode(report), ns(CALL_S), node=node)

    def _on_picked(self, hub: NodeId, then: Callable[[Picked], None], outcome: Outcome) -> None:
        reply = outcome.reply
        if reply.code == NOT_SERVED.code:
            picked = Picked([], f"{hub} lacks the plugin gateway; install it there")
        elif reply.code:
            picked = Picked([], f"{hub} picked no instance: {reply.message or reply.code}", reply.code == "timeout")
        else:
            try:
                picked = decode(reply.payload, Picked)
            except InvalidInputError as error:
                picked = Picked([], f"{hub} picked no instance: {error.message}")
        self.timers.set(partial(then, picked), self._state.now_ns)

    def _on_reported(self, then: Callable[[bool], None] | None, outcome: Outcome) -> None:
        if then is not None:
            self.timers.set(partial(then, not outcome.reply.code), self._state.now_ns)

    def _on_deadline(self) -> None:
        for then in self.timers.pop_due(self._state.now_ns):
            then()
