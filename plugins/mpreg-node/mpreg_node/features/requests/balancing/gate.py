"""Keeps requests from the candidates that their balancer has not returned, if it may refuse them or is required.

The node picks some candidates itself: probes, canaries, last resorts and named instances. Such a balancer is asked
about each of those alone. A next hop that stands for no known instances needs no approval, because it asks its own.
"""

from functools import partial

from mpreg_client.wire import outcomes
from mpreg_core.contracts.balancer import Refusal
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.balancing.balancers import Balancers
from mpreg_node.features.requests.balancing.guard import Unavailable, unavailable
from mpreg_node.features.requests.balancing.views import RequestView, SoleView
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.locator import Candidate
from mpreg_node.kernel.state import NodeState


class Gate:
    """The gate of one node. It lets the requests of all other services pass."""

    def __init__(self, state: NodeState, directory: Directory, balancers: Balancers) -> None:
        self._state, self._directory, self._balancers = state, directory, balancers

    def applies(self, pending: PendingRequest) -> bool:
        """Return True if the balancer of a request may refuse it, or is required."""
        return self._balancers.has_gates and self._balancers.selected(pending.flow.service).is_gate

    def admits(self, pending: PendingRequest, candidate: Candidate) -> bool:
        """Return True if a request may go to a candidate now."""
        return self.ask(pending, candidate) is candidate

    def ask(self, pending: PendingRequest, candidate: Candidate) -> Candidate | ReplyFrame | None:
        """Return the candidate if the request may go there, its refusal, or None if it is to wait."""
        if not self.applies(pending):
            return candidate
        service = pending.flow.service
        if (selected := self._balancers.selected(service)).is_required and selected.is_retired:
            return self.reply(pending, unavailable(self._state.id, selected))
        if candidate.backend is None and candidate.local is not None:  # a target that is registered for another service
            return self.reply(
                pending, Refusal(f"the balancer cannot approve {candidate.local.id}: it is not its instance")
            )
        if candidate.backend is None or not candidate.is_known:
            return candidate
        view = self._view(service, candidate)
        choice = self._balancers.of(service).choose(self._state.now_ns, RequestView(pending), (view,))
        return self.reply(pending, choice) if isinstance(choice, Refusal) else None if choice is None else candidate

    def reply(self, pending: PendingRequest, refusal: Refusal) -> ReplyFrame:
        """Return a balancer's refusal as the reply to a request."""
        if isinstance(refusal, Unavailable):
            return pending.refusal(self._state.id, outcomes.NO_BALANCER, refusal.reason)
        return pending.refused(self._state.id, refusal.reason, is_temporary=refusal.is_temporary)

    def _view(self, service: str, candidate: Candidate) -> SoleView:
        backend, it, local, instances = candidate.backend, candidate.choice, candidate.local, self._directory.instances
        assert backend is not None
        if it is not None:
            region, zone, rtt_ns, tags, load, capacity = it.region, it.zone, it.rtt_ns, it.tags, it.load, it.capacity
        else:
            assert local is not None
            region, zone, rtt_ns, capacity = self._state.settings.region, local.zone, 0.0, local.capacity
            tags, load = instances.tags_of(local), partial(instances.load_of, service, local.key)
        return SoleView(backend, region, zone, 0, rtt_ns, tags, load, capacity, capacity or 1.0, 1.0, 1.0, backend)
