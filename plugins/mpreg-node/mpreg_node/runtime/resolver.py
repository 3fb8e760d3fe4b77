"""DNS lookups for a node, and the upkeep of the address that it advertises."""

import socket
from collections.abc import Callable, Sequence

import anyio
from anyio.abc import TaskGroup

from mpreg_core.names import Endpoint, is_address, is_loopback
from mpreg_core.sockets import reason_of, resolve
from mpreg_node.kernel.actions import Resolve
from mpreg_node.kernel.state import NodeState
from mpreg_node.runtime.addresses import guess_address, is_assigned

TIMEOUT_S = 10.0


class Resolver:
    """Carries out `Resolve`. `resolved` and `moved` are the node's `on_resolved` and `on_address`."""

    def __init__(
        self,
        tasks: TaskGroup,
        state: Callable[[], NodeState],
        resolved: Callable[[str, tuple[str, ...], str], None],
        moved: Callable[[str, str], None],
    ) -> None:
        self._tasks = tasks
        self._state = state
        self._resolved = resolved
        self._moved = moved
        self._open: set[str] = set()
        self._contacts: dict[str, Sequence[str]] = {}

    def start(self, action: Resolve) -> None:
        """Begin to resolve each name, unless that is under way."""
        self._contacts = {host: self._contacts.get(host, ()) for host in action.hosts}
        for host in action.hosts:
            if is_address(host):
                self._contacts[host] = (host,)
            elif host not in self._open:
                self._open.add(host)
                self._tasks.start_soon(self._resolve, host)

    async def _resolve(self, host: str) -> None:
        addresses, error = tuple[str, ...](), ""
        try:
            with anyio.fail_after(TIMEOUT_S):
                found = await resolve(Endpoint(host, 9), socket.AF_UNSPEC, socket.SOCK_STREAM)
            addresses = tuple(dict.fromkeys(each.address[0] for each in found))
        except (OSError, ValueError) as failure:
            error = reason_of(failure)
        finally:
            self._open.discard(host)
        if addresses:
            self._contacts[host] = addresses
            self.review_address()  # first: the node is about to introduce itself
        self._resolved(host, addresses, error)

    def review_address(self) -> None:
        """Choose the node's address again, unless it is configured, or others know it and can use it."""
        state = self._state()
        settings, host = state.settings, state.settings.address.host
        if not settings.ip_versions:
            return
        contacts, versions = [each for found in self._contacts.values() for each in found], settings.ip_versions
        if ":" not in host and 6 in versions and (member := _of_ipv6_pools(state)):  # they may have no IPv4
            contacts, versions = [member], (6,)
        elif (
            any(len(stack.table) > 1 for stack in state.lowest_first()) and not is_loopback(host) and is_assigned(host)
        ):
            return
        guess = guess_address(contacts, versions)
        is_offline = is_loopback(guess.host) and not is_loopback(host)  # the interface may come back
        if guess != (host, settings.address_doubt) and not is_offline:
            self._moved(*guess)


def _of_ipv6_pools(state: NodeState) -> str:
    """The address of another member, if all the others advertise IPv6. Else empty."""
    found = ""
    for member in (entry.member for stack in state.lowest_first() for entry in stack.table):
        if member.id != state.id and member.status != "left":
            found = member.address.host
            if ":" not in found or not is_address(found):
                return ""
    return found
