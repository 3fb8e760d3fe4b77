"""DNS cache for the host names of a node's seeds, peers and home hub.

A name may stand for several nodes, as that of a headless service in Kubernetes does. So a node tries each address.
"""

from collections.abc import Iterable

from msgspec import structs

from mpreg_core.contracts.members import Address
from mpreg_core.limits import ADDRESSES_PER_NAME_MAX
from mpreg_core.names import Endpoint, is_address, is_loopback
from mpreg_core.units import NS_PER_S
from mpreg_node.kernel.actions import Resolve
from mpreg_node.kernel.state import NodeState

RESOLVE_NS = NS_PER_S
"""A node resolves the names again for each join attempt, but no more often than this."""


class HostNames:
    """Name -> its last addresses. They stay if a lookup fails: the name server may be down while the hubs run."""

    def __init__(self, state: NodeState) -> None:
        self._state = state
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._errors: dict[str, str] = {}
        self._due_ns = 0

    def refresh(self) -> None:
        """Have the driver resolve the home hub and the seeds, and the peers while this global hub has no pool."""
        state, settings = self._state, self._state.settings
        peers = settings.peers.values() if state.founding and settings.tier == "global" else ()
        hosts = tuple(dict.fromkeys(each.host for each in (state.home_address, *settings.seeds, *peers) if each))
        if hosts and self._due_ns <= state.now_ns:
            self._due_ns = state.now_ns + RESOLVE_NS
            self._addresses = {host: found for host, found in self._addresses.items() if host in hosts}
            self._errors = {host: error for host, error in self._errors.items() if host in hosts}
            state.actions.append(Resolve(hosts))

    def on_resolved(self, host: str, addresses: tuple[str, ...], error: str) -> bool:
        """Store the result of a lookup. Return True if the name has a new address."""
        self._errors[host] = error
        if not addresses:
            return False
        if len(addresses) > ADDRESSES_PER_NAME_MAX:  # sorted, so that all nodes ask the same ones
            addresses = tuple(sorted(addresses)[:ADDRESSES_PER_NAME_MAX])
        before, self._addresses[host] = self._addresses.get(host, ()), addresses
        return not {*addresses} <= {*before}

    def hosts_of(self, host: str) -> tuple[str, ...]:
        """A host as it is configured, and its addresses."""
        return (host, *self._addresses.get(host, ()))

    def leads_only_to(self, address: Address, nodes: Iterable[Address]) -> bool:
        """True if a configured address is known to stand for some of these nodes, and for no other."""
        hosts = {it.host for it in nodes if it.membership == address.membership}
        return address.host in hosts or {*(self._addresses.get(address.host) or [address.host])} <= hosts

    def expand(self, configured: Iterable[Address]) -> tuple[Address, ...]:
        """Return the addresses to contact, without this node's own.

        If the node chooses its own address, it first needs the route to the other end. So it waits for names to
        resolve, and never gives a loopback address to another machine. A broker knows nodes by their names.
        """
        settings, found = self._state.settings, dict[Endpoint, Address]()
        own = settings.address
        for address in configured:
            name, *hosts = self.hosts_of(address.host)
            if settings.relays or not (hosts or settings.ip_versions) or is_address(name):
                hosts.append(name)
            if settings.ip_versions and is_loopback(own.host):
                hosts = [host for host in hosts if is_loopback(host)]
            found |= {Endpoint(host, address.membership): structs.replace(address, host=host) for host in hosts}
        found.pop(Endpoint(own.host, own.membership), None)
        return tuple(found.values())

    def trouble(self, address: Address) -> str:
        """Return why the last attempt to reach an address failed, or an empty string."""
        hosts = self.hosts_of(address.host)
        troubles = (self._state.troubles.get(Endpoint(host, address.membership)) for host in reversed(hosts))
        error = self._errors.get(address.host, "")
        if error and len(hosts) == 1:
            return f"cannot connect: {error}"
        return next(filter(None, troubles), "")
