"""The clusters that registered with a hub, at times that a test says. The hub is in no federation."""

from mpreg_core.contracts.events import ClusterChanged
from mpreg_node.features.registry.registrations import RegistrationStore
from mpreg_node.kernel.bindings import NodeSettings
from mpreg_node.kernel.state import NodeState
from mpreg_testkit.sim.world import address_of


class Registered:
    """Takes three clusters. `at` gives them at a time, `told` what became known since it was asked last."""

    def __init__(self, capacity: int = 3) -> None:
        settings = NodeSettings(
            id="hub-1",
            federation="test",
            tier="local",
            region="eu",
            address=address_of("hub-1"),
            started_ms=0,
            seed=0,
            capacity=capacity,
            check_commands=True,
        )
        self.state = NodeState(settings, lambda tier: NotImplemented)
        self.registrations = RegistrationStore(self.state)

    def at(self, now_ns: int) -> RegistrationStore:
        self.state.now_ns = now_ns
        return self.registrations

    def told(self) -> list[ClusterChanged]:
        told = [event for _, event in self.state.events]
        self.state.events.clear()
        return told

    def expired(self, now_ns: int) -> list[str]:
        """Who is dropped at a time."""
        self.told()
        self.at(now_ns).on_deadline()
        return [event.cluster for event in self.told() if event.change == "expired"]
