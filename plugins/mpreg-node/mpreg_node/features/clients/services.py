"""Services of clients: each client is an instance of the services that it offers, and runs their calls."""

from mpreg_client.wire.frames import Call, CancelCall
from mpreg_core.errors import OverloadedError
from mpreg_core.limits import SERVICES_PER_CLUSTER_MAX
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.clients.session import ClientSession, send_to_client
from mpreg_node.features.registry.instances import LocalInstance
from mpreg_node.features.registry.registry import NodeRegistry
from mpreg_node.features.requests.dispatcher import ClientHandlers
from mpreg_node.kernel.actions import Invoke
from mpreg_node.kernel.state import NodeState


class ClientServices(ClientHandlers):
    """The node serves what its clients serve. The load balancer knows a client by its connection."""

    def __init__(self, state: NodeState, registry: NodeRegistry) -> None:
        self._state = state
        self._registry = registry
        self.serving: dict[str, ClientSession] = {}  # by connection
        self._runs: dict[str, ClientSession] = {}  # by call

    def offer(self, session: ClientSession, service: str) -> None:
        """Register a client as an instance of a service. Raises `OverloadedError`, `InvalidInputError`."""
        if service in session.services:
            return
        if len(session.services) >= SERVICES_PER_CLUSTER_MAX:
            message = f"a client serves at most {SERVICES_PER_CLUSTER_MAX} services; open another client for more"
            raise OverloadedError(message)
        self._registry.serve(service, LocalInstance(str(session.source), session.name, "client"))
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

    def call(self, invoke: Invoke, key: str) -> None:
        session = self.serving[key]
        self.track(invoke.call, session)
        budget_ms = (invoke.deadline_ns - self._state.now_ns) // NS_PER_MS
        call = Call(invoke.call, invoke.service, invoke.payload, invoke.path, budget_ms, invoke.client, invoke.trace)
        send_to_client(self._state, session.source, call)

    def track(self, call: str, session: ClientSession) -> None:
        """Note that a client runs a call."""
        session.calls[call] = None
        self._runs[call] = session

    def cancel(self, call: str) -> None:
        """Send a cancellation to the client that runs a call."""
        session = self._runs.get(call)
        if session is not None:
            self.finish(call)
            send_to_client(self._state, session.source, CancelCall(call))

    def finish(self, call: str) -> None:
        session = self._runs.pop(call, None)
        if session is not None:
            del session.calls[call]
