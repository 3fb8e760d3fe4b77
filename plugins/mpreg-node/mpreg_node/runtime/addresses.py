"""The addresses of this machine, and which of them a node advertises if `network.advertise_host` is not set."""

import re
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple

OUTSIDE = ("192.0.2.1", "2001:db8::1")
"""Documentation addresses (RFC 5737, RFC 3849): the route to them is the default route. Nothing is sent there."""

PROC_NET = Path("/proc/thread-self/net")
IFA_UNUSABLE = 0x40 | 0x20 | 0x08  # linux/if_addr.h: tentative, deprecated, duplicate


class AddressGuess(NamedTuple):
    """An address to advertise. `doubt` says why other machines may be unable to use it."""

    host: str
    doubt: str = ""


def guess_address(contacts: Iterable[str], versions: Sequence[int]) -> AddressGuess:
    """The source address of the route to a contact, else of the default route, else that of the only interface.

    `contacts` are the IP addresses of the nodes to join. `versions` are the IP versions on which the node listens, the
    preferred one first. It is a loopback address only if the machine has no other.
    """
    contacts = tuple(contacts)
    is_near = any(ip_address(contact).is_link_local for contact in contacts)
    for targets, link_local in ((contacts, is_near), (OUTSIDE, False)):
        if routed := _usable(map(source_towards, targets), versions, link_local=link_local):
            return AddressGuess(routed[0])
    assigned = list(interface_addresses())
    own = _usable(assigned, versions) or _usable(assigned, versions, link_local=True)
    if not own:
        other = _usable(assigned, (4, 6))
        doubt = (
            f"this machine has only {', '.join(other)}, and the node does not listen there: remove network.listen_host"
        )
        return AddressGuess(loopback(), doubt if other else "")
    alike = [host for host in own if (":" in host) == (":" in own[0])]
    doubt = f"this machine has no default route, and several addresses ({', '.join(alike)}): set network.advertise_host"
    return AddressGuess(own[0], doubt if len(alike) > 1 else "")


def _usable(hosts: Iterable[str], versions: Sequence[int], *, link_local: bool = False) -> list[str]:
    """The addresses that another machine can use, in the order of `versions`.

    `link_local` allows those of 169.254.0.0/16. Those of IPv6 need the name of an interface, which differs by machine.
    """
    parsed = [ip_address(host) for host in hosts if host]
    usable = [each for each in parsed if not (each.is_loopback or each.is_unspecified)]
    usable = [each for each in usable if not each.is_link_local or (link_local and each.version == 4)]
    return [*dict.fromkeys(str(each) for version in versions for each in usable if each.version == version)]


def source_towards(host: str) -> str:
    """Empty if there is no route. Connecting a datagram socket selects the route, and sends nothing."""
    with suppress(OSError), _socket_for(host) as probe:
        probe.connect((host, 9))
        return str(probe.getsockname()[0])
    return ""


def _socket_for(host: str) -> socket.socket:
    return socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM)


def is_assigned(host: str) -> bool:
    """True if an interface of this machine has the address."""
    with suppress(OSError), _socket_for(host) as probe:
        probe.bind((host, 0))
        return True
    return False


def loopback() -> str:
    """This machine's loopback address."""
    return "127.0.0.1" if is_assigned("127.0.0.1") or not is_assigned("::1") else "::1"


def interface_addresses() -> Iterator[str]:
    """The addresses of the interfaces on Linux. Elsewhere, those of the host's name."""
    if not PROC_NET.exists():
        yield from addresses_of(socket.gethostname())
    with suppress(OSError):
        yield from re.findall(r"-- ([\d.]+)\n\s+/32 host LOCAL", (PROC_NET / "fib_trie").read_text())
    with suppress(OSError):
        for line in (PROC_NET / "if_inet6").read_text().splitlines():
            digits, _, _, _, flags, _ = line.split()
            if not int(flags, 16) & IFA_UNUSABLE:
                yield str(IPv6Address(int(digits, 16)))


def addresses_of(host: str) -> list[str]:
    """The IP addresses of a name; none if it does not resolve. It waits for the name server."""
    try:
        return [str(entry[4][0]) for entry in socket.getaddrinfo(host, 9, type=socket.SOCK_DGRAM)]
    except OSError, ValueError:
        return []
