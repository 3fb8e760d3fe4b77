"""The dimensions by which this node needs the instances of each service told apart.

Those of a split are needed while its policy exists. Every hub has the policy, so nobody has to ask for them. Those of
requests are leased, and the directory asks the other hubs for them (`docs/decisions/0020-tags-and-keys.md`).
"""

from collections.abc import Callable, Iterable

from msgspec import Struct

from mpreg_core.limits import SELECTED_TAGS_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.directory_rows import Dimensions

LEASE_NS = 600 * NS_PER_S


class Lease(Struct):
    """When requests first and last used a dimension."""

    first_ns: int
    last_ns: int


class OwnDimensions:
    """`leased` has the least recently used first. `on_change` gets each service whose dimensions have changed."""

    def __init__(self, state: NodeState, on_change: Callable[[str], None]) -> None:
        self._state = state
        self._on_change = on_change
        self.leased: dict[str, dict[str, Lease]] = {}
        self.of_splits: dict[str, Dimensions] = {}

    def lease(self, service: str, dimensions: Iterable[str]) -> int:
        """Begin or renew leases. Return the time at which the youngest of them began."""
        leases, now_ns, youngest_ns = self.leased.setdefault(service, {}), self._state.now_ns, 0
        for name in dimensions:
            if name not in leases:
                leases[name] = Lease(now_ns, now_ns)
                self._on_change(service)
            lease = leases[name] = leases.pop(name)
            lease.last_ns, youngest_ns = now_ns, max(youngest_ns, lease.first_ns)
        while len(leases) > SELECTED_TAGS_MAX:
            del leases[next(iter(leases))]
        return youngest_ns

    def set_split(self, service: str, dimensions: Dimensions) -> None:
        """Set the tags that a service's split names, if any."""
        self.of_splits.pop(service, None)
        if dimensions:
            self.of_splits[service] = dimensions
        self._on_change(service)

    def expire(self) -> None:
        """End the leases that no request has renewed."""
        for service, leases in list(self.leased.items()):
            for name in [name for name, it in leases.items() if self._state.now_ns - it.last_ns >= LEASE_NS]:
                del leases[name]
                self._on_change(service)
            if not leases:
                del self.leased[service]
