"""Services of clients: each client is an instance of the services that it offers."""

from mpreg_client.wire.frames import Offer
from mpreg_core.errors import OverloadedError
from mpreg_core.limits import SERVICES_PER_CLUSTER_MAX
from mpreg_node.features.clients.session import ClientSession
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.registry.registry import NodeRegistry
from mpreg_node.kernel.state import NodeState


class ClientServices:
    """The node serves what its clients serve. The load balancer knows a client by its connection."""

    def __init__(self, state: NodeState, registry: NodeRegistry) -> None:
        self._state = state
        self._registry = registry
        self.serving: dict[str, ClientSession] = {}  # by connection

    def offer(self, session: ClientSession, offer: Offer) -> None:
        """Add or update a client as an instance of a service. Raises `OverloadedError`, `InvalidInputError`."""
        service = offer.service
        if service not in session.services and len(session.services) >= SERVICES_PER_CLUSTER_MAX:
            message = f"a client serves at most {SERVICES_PER_CLUSTER_MAX} services; open another client for more"
            raise OverloadedError(message)
        local = LocalInstance(
            str(session.source),
            session.name,
            "client",
            concurrency=offer.concurrency,
            is_adaptive=offer.is_adaptive or not offer.concurrency,
        )
        self._registry.serve(service, local)
        session.services[service] = None
        self.serving[str(session.source)] = session

    def withdraw(self, session: ClientSession, service: str, lost_because: str = "") -> None:
        if service not in session.services:
            return
        del session.services[service]
        if not session.services:
            del self.serving[str(session.source)]
        self._registry.unserve(service, str(session.source), lost_because)

    def retire(self, session: ClientSession, why: str) -> None:
        """Call a client no more, although it has not withdrawn its services."""
        for service in tuple(session.services):
            self.withdraw(session, service, "" if self._state.draining else why)
