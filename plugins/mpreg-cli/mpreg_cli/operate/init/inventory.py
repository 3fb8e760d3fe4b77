"""The inventory: the file that lists a federation's regions and hosts, and its validation."""

from collections.abc import Iterator
from ipaddress import ip_network
from typing import Annotated, Literal, NamedTuple

from msgspec import Meta, Struct

from mpreg_cli.operate.security.ca_defaults import CA_DAYS, CERT_DAYS
from mpreg_core import is_id
from mpreg_core.names import is_loopback
from mpreg_node.config.endpoints import canonical_host, is_host
from mpreg_node.config.problems import Path

DAY_S = 86_400
REGIONS_MIN = 3
NAME_CHARACTERS_MAX = 50
"""A node's id has at most 63 characters, and begins with its region."""


class Entry(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A host with its availability zone."""

    host: str
    zone: str = ""


class Host(NamedTuple):
    """A listed host. `address` is in canonical form, and `path` is its place in the file."""

    address: str
    region: str
    zone: str
    path: Path


class Inventory(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The input of `mpreg init`.

    - `federation`: the federation's name.
    - `regions`: the hosts of each region, by the names or addresses at which the others reach them.
    - `dns_allow`: the networks that may query DNS. Without any, it listens on loopback.
    - `consensus`: the engine of all pools.
    - `certificate_lifetime`: of the certificates that this run writes. A renewed one lasts as long.
    """

    federation: str = "mpreg"
    regions: dict[str, tuple[Entry | str, ...]]
    dns_allow: tuple[str, ...] = ()
    consensus: Literal["quorum", "raft"] = "quorum"
    certificate_lifetime: Annotated[float, Meta(ge=30, le=CA_DAYS * DAY_S, extra={"unit": "seconds"})] = (
        CERT_DAYS * DAY_S
    )

    def hosts(self) -> Iterator[Host]:
        """Yield the hosts in the order of the file."""
        for region, entries in self.regions.items():
            for index, written in enumerate(entries):
                entry = Entry(host=written) if isinstance(written, str) else written
                yield Host(canonical_host(entry.host), region, entry.zone, ("regions", region, index))


def check_inventory(inventory: Inventory) -> Iterator[tuple[Path, str]]:
    """Yield the place and the message of each error."""
    yield from _check_name(("federation",), inventory.federation)
    if (count := len(inventory.regions)) < REGIONS_MIN:
        why = "with fewer, the loss of one can stop all; one small machine is enough for a region"
        yield ("regions",), f"expected at least {REGIONS_MIN} regions, got {count}: {why}"
    spellings: dict[str, str] = {}
    for region, entries in inventory.regions.items():
        yield from _check_name(("regions", region), region)
        if (first := spellings.setdefault(region.lower(), region)) != region:
            yield ("regions", region), f"expected each region once, got it as {first!r} too: DNS ignores case"
        if not entries:
            yield ("regions", region), "expected at least one host, got none"
    yield from _check_hosts(list(inventory.hosts()))
    for index, network in enumerate(inventory.dns_allow):
        try:
            ip_network(network)
        except ValueError:
            yield ("dns_allow", index), f"expected a network such as 10.0.0.0/8, got {network!r:.80}"


def _check_name(path: Path, name: str) -> Iterator[tuple[Path, str]]:
    if not is_id(name) or len(name) > NAME_CHARACTERS_MAX:
        form = f"1 to {NAME_CHARACTERS_MAX} letters, digits, '.', '_' or '-' that begin with a letter or digit"
        yield path, f"expected a name of {form}, got {name!r:.80}"


def _check_hosts(hosts: list[Host]) -> Iterator[tuple[Path, str]]:
    seen: dict[str, Host] = {}
    has_remote = any(is_host(it.address) and not is_loopback(it.address) for it in hosts)
    for host in hosts:
        got = f"{host.address!r:.80}"
        if not is_host(host.address):
            yield host.path, f"expected one machine's name or IP address, without a user or a port, got {got}"
        elif (first := seen.setdefault(host.address, host)) is not host:
            yield host.path, f"expected each host once, got {got}, which {first.region} lists already"
        elif has_remote and is_loopback(host.address):
            yield host.path, f"expected an address that the other hosts can reach, got the loopback address {got}"
        if host.zone:
            yield from _check_name((*host.path, "zone"), host.zone)
