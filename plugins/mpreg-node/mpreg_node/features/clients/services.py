"""Services of clients: each client is an instance of the services that it offers."""

from msgspec import structs

from mpreg_client.wire.frames import Done, Offer
from mpreg_core.contracts.events import ServingChanged
from mpreg_core.errors import MpregError, OverloadedError
from mpreg_core.limits import SERVICES_PER_CLUSTER_MAX
from mpreg_node.features.clients.access import is_granted
from mpreg_node.features.clients.session import ClientSession, send_to_client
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
        if service not in session.offers and len(session.offers) >= SERVICES_PER_CLUSTER_MAX:
            message = f"a client serves at most {SERVICES_PER_CLUSTER_MAX} services; open another client for more"
            raise OverloadedError(message)
        if _is_load_report(offer, session.offers.get(service)):
            self._registry.report_load(service, offer.load, str(session.source))
        elif offer.number or is_granted(self._state, session, "serve", service):
            self._serve(session, offer)
        session.offers[service] = offer

    def reauthorize(self, session: ClientSession) -> None:
        """Suspend the services that have lost their grant, and resume those that have it again."""
        for service, offer in session.offers.items():
            if not is_granted(self._state, session, "serve", service):
                self._unserve(session, service, "suspend", "its role no longer has the grant")
            elif service not in session.services:
                try:
                    self._serve(session, offer)
                except MpregError as error:
                    send_to_client(self._state, session.source, Done(0, error.code, error.message))

    def _serve(self, session: ClientSession, offer: Offer) -> None:
        service = offer.service
        local = LocalInstance(
            str(session.source),
            session.name,
            "client",
            concurrency=offer.concurrency,
            is_adaptive=offer.is_adaptive or not offer.concurrency,
            tags=dict(offer.tags),
            reported=offer.load,
            shared_limit=offer.shared_limit,
        )
        self._registry.serve(service, local)
        if service not in session.services:
            self._audit(session, "serve", service)
        session.services[service] = None
        self.serving[str(session.source)] = session

    def withdraw(self, session: ClientSession, service: str, lost_because: str = "") -> None:
        session.offers.pop(service, None)
        self._unserve(session, service, "withdraw", lost_because)

    def _unserve(self, session: ClientSession, service: str, action: str, lost_because: str) -> None:
        if service not in session.services:
            return
        del session.services[service]
        if not session.services:
            del self.serving[str(session.source)]
        self._registry.unserve(service, str(session.source), lost_because)
        self._audit(session, action, service)

    def _audit(self, session: ClientSession, action: str, service: str) -> None:
        self._state.notify("", ServingChanged(session.access.actor, action, session.name, (service,)))

    def retire(self, session: ClientSession, why: str) -> None:
        """Call a client no more, although it has not withdrawn its services."""
        for service in tuple(session.offers):
            self.withdraw(session, service, "" if self._state.draining else why)


def _is_load_report(offer: Offer, before: Offer | None) -> bool:
    return before is not None and offer == structs.replace(before, number=0, load=offer.load)
