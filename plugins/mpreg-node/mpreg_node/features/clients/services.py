"""What the clients of this node serve: each is an instance of its services, and runs their calls."""

from mpreg_client.wire.frames import Call, CallOff
from mpreg_core.errors import OverloadedError
from mpreg_core.limits import SERVICES_PER_CLUSTER_MAX
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.clients.session import Session, tell
from mpreg_node.features.registry.instances import Local
from mpreg_node.features.registry.registry import NodeRegistry
from mpreg_node.features.requests.dispatcher import Programs
from mpreg_node.kernel.actions import Invoke
from mpreg_node.kernel.state import NodeState


class ClientServices(Programs):
    """The node serves what its clients serve. The load balancer knows a client by its connection."""

    def __init__(self, state: NodeState, registry: NodeRegistry) -> None:
        self._state = state
        self._registry = registry
        self._serving: dict[str, Session] = {}  # by connection
        self._runs: dict[str, Session] = {}  # by call

    def offer(self, session: Session, service: str) -> None:
        """A client serves from now on. Raises `OverloadedError`, `InvalidInputError`."""
        if service in session.services:
            return
        if len(session.services) >= SERVICES_PER_CLUSTER_MAX:
            message = f"a client serves at most {SERVICES_PER_CLUSTER_MAX} services; open another client for more"
            raise OverloadedError(message)
        self._registry.serve(service, Local(str(session.source), session.name, "client"))
        session.services[service] = None
        self._serving[str(session.source)] = session

    def withdraw(self, session: Session, service: str, lost_because: str = "") -> None:
        if service not in session.services:
            return
        del session.services[service]
        if not session.services:
            del self._serving[str(session.source)]
        self._registry.unserve(service, str(session.source), lost_because)

    def retire(self, session: Session, why: str) -> None:
        """Call a client no more, although it has not withdrawn its services."""
        for service in tuple(session.services):
            self.withdraw(session, service, "" if self._state.draining else why)

    def call(self, invoke: Invoke, key: str) -> None:
        session = self._serving[key]
        session.calls[invoke.call] = None
        self._runs[invoke.call] = session
        budget_ms = (invoke.deadline_ns - self._state.now_ns) // NS_PER_MS
        call = Call(invoke.call, invoke.service, invoke.payload, invoke.path, budget_ms, invoke.client, invoke.trace)
        tell(self._state, session.source, call)

    def call_off(self, call: str) -> None:
        """Tell the client that runs a call that nobody waits for it."""
        session = self._runs.get(call)
        if session is not None:
            self.over(call)
            tell(self._state, session.source, CallOff(call))

    def over(self, call: str) -> None:
        session = self._runs.pop(call, None)
        if session is not None:
            del session.calls[call]
