"""Suggests a service for a mistyped name."""

from mpreg_core.errors import did_you_mean
from mpreg_core.names import INTERNAL, PARTS
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.access.authorization import at_least
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.kernel.state import NodeState

NS_PER_NAME, BURST_NS = NS_PER_MS, NS_PER_S
"""A search compares all names. A leaky bucket keeps a flood of wrong names to a small part of a hub's time."""


class Suggestions:
    """Only a caller's first hub suggests, and only services that the caller may look up."""

    def __init__(self, state: NodeState, directory: Directory) -> None:
        self._state = state
        self._directory = directory
        self._paid_ns = 0

    def for_request(self, pending: PendingRequest) -> str:
        """Return the end of the message for a request without a route: `, did you mean 'x'?`, or nothing."""
        state, service, identity = self._state, pending.flow.service, pending.envelope.identity
        if self._paid_ns > state.now_ns + BURST_NS or not pending.flow.is_open or service.startswith((INTERNAL, PARTS)):
            return ""
        if not self._knows_caller(pending) or self._directory.groups(service):
            return ""
        names = [name for name in self._directory.services() if not name.startswith(PARTS)]
        self._paid_ns = max(self._paid_ns, state.now_ns) + NS_PER_NAME * len(names)
        if identity is not None:
            decide = state.settings.authorization.decide
            names = [name for name in names if decide(identity.roles, "discover", name).is_allowed]
        return did_you_mean(service, names)

    def _knows_caller(self, pending: PendingRequest) -> bool:
        """A node of a local pool has no directory, so its hub suggests. Their roles with grants may differ."""
        if pending.previous is None:
            return self._state.upper != "local"
        node, identity = self._state.member(pending.previous), pending.envelope.identity
        if node is None or node.tier != "cluster":
            return False
        return identity is None or bool(at_least(identity.roles, "viewer"))
