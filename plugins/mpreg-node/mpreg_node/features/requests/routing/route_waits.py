"""The one place in which a request waits for a route.

It waits briefly if a route is expected (`hold_policy.py`), until its deadline if it has `wait_for_ready`
(`parking.py`), and for about a round trip if its tags or its key need details from other hubs.
"""

from collections.abc import Callable

from mpreg_client.wire.outcomes import REFUSED
from mpreg_client.wire.reasons import Reason
from mpreg_core.backoff import Backoff
from mpreg_core.errors import InvalidInputError
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.scheduler import Scheduler
from mpreg_node.features.requests.lifecycle.admission import AdmissionControl
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.hold_policy import HoldPolicy
from mpreg_node.features.requests.routing.parking import ParkedRequests
from mpreg_node.kernel.state import NodeState

BREAKDOWN_POLL_NS = Backoff(10 * NS_PER_MS, 50 * NS_PER_MS)


class RouteWaits:
    """Holds requests. The timer of a held request dispatches it again."""

    def __init__(
        self,
        state: NodeState,
        policy: HoldPolicy,
        scheduler: Scheduler,
        admission: AdmissionControl,
        dispatch: Callable[[PendingRequest], None],
        finish: Callable[[PendingRequest, ReplyFrame], None],
    ) -> None:
        self._state, self._policy, self._scheduler, self._admission = state, policy, scheduler, admission
        self.parked = ParkedRequests(state, policy.directory, admission.pending, dispatch, finish)

    def hold(self, pending: PendingRequest, refusal: ReplyFrame) -> bool:
        """Hold a request that has no route, if one is expected. Return True if it is held."""
        is_parked = pending.wait_for_ready and pending.previous is None
        if refusal.is_refused and not (is_parked or self._policy.holds_refused(pending)):
            return False
        if _is_final(pending, refusal) or (pending.proxy is not None and not pending.proxy.may_hold()):
            return False
        wait_ns = self.parked.park(pending) if is_parked else self._policy.wait_ns(pending)
        if wait_ns is not None:
            self._hold(pending, refusal.message, self._state.now_ns + wait_ns)
        return wait_ns is not None

    def hold_for_breakdowns(self, pending: PendingRequest) -> bool:
        """Hold a new request for a moment, within the first half of its time. Return True if it is held."""
        until_ns = self._state.now_ns + BREAKDOWN_POLL_NS.delay(pending.search.holds)
        if pending.search.tried or pending.search.spillover or 2 * until_ns > pending.started_ns + pending.deadline_ns:
            return False
        self._hold(pending, "other hubs have not reported their instances yet", until_ns)
        return True

    def _hold(self, pending: PendingRequest, reason: str, until_ns: int) -> None:
        pending.hold(reason)
        self._scheduler.on_hold(pending)
        self._admission.schedule(pending, until_ns)


def _is_final(pending: PendingRequest, refusal: ReplyFrame) -> bool:
    """Return True if no new route would help a request, or if its sender is to decide."""
    is_senders = pending.route or pending.is_from_shortcut or (pending.may_spill and pending.queued_ms > 0)
    if is_senders or refusal.reason is Reason.RETURNED or refusal.code in (InvalidInputError.code, REFUSED.code):
        return True
    if refusal.reason is Reason.DRAINING and (pending.previous is not None or pending.flow.node is not None):
        return True
    errors = pending.errors
    return bool(pending.search.spillover or errors.of_handler or errors.unsupported or pending.failed_at)
