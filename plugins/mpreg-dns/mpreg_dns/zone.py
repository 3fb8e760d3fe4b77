"""The zone: maps a name below the domain to its addresses, from the catalog cache.

    [TAG.]NAME.service[.REGION]      instances of a service
    _NAME._TAG[.service][.REGION]    the same by RFC 2782; the tags `tcp` and `udp` mean any
    ID.node[.REGION]                 a node, or a registered application
    HEX.addr[.REGION]                the address HEX; SRV records name their targets so

Names, tags, ids and regions may contain dots. The longest service name that exists wins. A name that only has other
names below it exists without records, because NXDOMAIN would deny those, too (RFC 8020).
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import NamedTuple

from msgspec import structs

from mpreg_core import NODE_SERVICE, Instance
from mpreg_core.names import is_id
from mpreg_dns import consul
from mpreg_dns.remote_nodes import RemoteNodes
from mpreg_node import CatalogCache, addresses_of, is_live

KINDS = ("service", "node", "addr")
NAME_SERVER = "ns"
WEIGHT_MAX = 65_535

NO_CAPACITY = 1e-30
"""Stands for the weight 0. A failover policy divides by capacities."""

Host = IPv4Address | IPv6Address | str


class Target(NamedTuple):
    """An address or a host name. Only a target with a port has an SRV record."""

    host: Host
    port: int | None = None
    weight: int = 1


@dataclass(frozen=True, slots=True)
class Found:
    """The result of a lookup. It changes only with `service`, or with anything if that is empty.

    `is_certain`: no unreachable node could have a target for a name that has none here. An empty non-terminal
    counts as certain, because SERVFAIL would stop a resolver on its way to the names below (RFC 9156).
    `is_fetched`: it comes from `RemoteNodes`, and expires there.
    `may_be_alias`: false for a name of RFC 2782. A resolver that has seen a CNAME there asks its target for SRV.
    """

    exists: bool
    targets: Sequence[Target] = ()
    service: str = ""
    is_certain: bool = False
    is_fetched: bool = False
    may_be_alias: bool = True


MISSING, EMPTY = Found(False), Found(True, is_certain=True)


class Zone:
    """Looks up names, in lower case. It is valid until the catalog's service names, nodes or regions change."""

    def __init__(self, catalog: CatalogCache, remote_nodes: RemoteNodes, own_host: str) -> None:
        self._catalog = catalog
        self._remote_nodes = remote_nodes
        self._own_host = own_host
        self._hosts: dict[str, dict[str, list[str]]] = {}
        self._hosts_index = 0

    @cached_property
    def _services(self) -> dict[str, str]:
        names = (consul.SERVERS, *sorted(self._catalog.services))
        return {name.lower(): name for name in names if name != NODE_SERVICE}

    @cached_property
    def _service_suffixes(self) -> set[str]:
        return _suffixes(self._services)

    @cached_property
    def _regions(self) -> set[str]:
        return {region.lower() for region in self._catalog.regions}

    def find(self, labels: Sequence[str]) -> Found:
        """Look up the labels before the domain. Raises `NotFetchedError`."""
        if not labels:
            return EMPTY
        if list(labels) == [NAME_SERVER]:
            return Found(True, [Target(_host(self._own_host))])
        for at in reversed(range(len(labels))):
            is_protocol = at > 0 and labels[at].startswith("_")
            if (labels[at] in KINDS or is_protocol) and (region := self._region(labels[at + 1 :])) is not None:
                if is_protocol:
                    return self._service(labels[: at + 1], region)
                if at == 0:
                    return EMPTY
                if labels[at] == "service":
                    return self._service(labels[:at], region)
                name = ".".join(labels[:at])
                return self._node(name, region) if labels[at] == "node" else _address(name)
        if labels[0].startswith("_") and self._region(labels[1:]) is not None:
            return EMPTY
        regions = _suffixes(region + ending for region in self._regions for ending in ("", ".dc"))
        return EMPTY if ".".join(labels) in regions else MISSING

    def _region(self, labels: Sequence[str]) -> str | None:
        """Return the region that labels name, "" for no labels, and None for an unknown one. `.dc` may follow it."""
        text = ".".join(labels)
        return next((each for each in (text, text.removesuffix(".dc")) if each in self._regions), None) if text else ""

    def _service(self, labels: Sequence[str], region: str) -> Found:
        if labels[-1].startswith("_") and (len(labels) == 1 or labels[0].startswith("_")):
            if len(labels) == 1:
                return EMPTY
            name, tag = ".".join(labels[:-1])[1:], labels[-1][1:]
            if name not in self._services:
                return MISSING
            return replace(self._instances(name, "" if tag in ("tcp", "udp") else tag, region), may_be_alias=False)
        whole = ".".join(labels[:-1] if labels[-1].startswith("_") else labels)
        found = MISSING
        for at in range(len(labels)):
            if (name := ".".join(labels[at:])) in self._services:
                found = self._instances(name, ".".join(labels[:at]), region)
                break
        if not found.exists and whole in self._service_suffixes:
            return Found(True, service=found.service, is_certain=True)
        return found

    def _instances(self, name: str, tag: str, region: str) -> Found:
        service = self._catalog.services.get(self._services[name])
        if service is None:
            return MISSING if tag else self._hubs(region or self._catalog.region.lower())
        in_region = [it for it in service.instances if region in ("", it.region.lower())]
        matching = [it for it in in_region if not tag or tag in _tags(it)]
        if not matching:
            is_suffix = any(tag in _suffixes(_tags(it)) for it in in_region)
            return Found(is_suffix, service=service.name, is_certain=is_suffix)
        usable = [self._with_warning(it) for it in matching if it.endpoints]
        if region:
            chosen = [it for it in usable if it.is_available] or [it for it in usable if is_live(it)]
        else:
            chosen = service.preferred(usable, self._catalog.region)
        return Found(True, _targets(chosen), service.name)

    def _with_warning(self, instance: Instance) -> Instance:
        """Return an instance as healthy if Consul would list it, unless it may be behind an unreachable hub."""
        weight = consul.warning_weight(instance)
        if weight is None or (self._catalog.unreachable and instance.region != self._catalog.region):
            return instance
        return structs.replace(instance, status="healthy", capacity=float(weight) or NO_CAPACITY)

    def _hubs(self, region: str) -> Found:
        """Return the hubs that have not failed, and have no failing check of their node."""
        checked = self._catalog.services.get(NODE_SERVICE)
        down = {it.owner for it in checked.instances if not is_live(it)} if checked else set()
        nodes = self._catalog.nodes.values()
        hubs = (it for it in nodes if it.tier != "cluster" and it.status != "failed" and it.id not in down)
        return Found(True, [Target(_host(it.host), it.port) for it in hubs if it.region.lower() == region])

    def _node(self, name: str, region: str) -> Found:
        if self._hosts_index != self._catalog.index:
            self._hosts, self._hosts_index = self._index_hosts(), self._catalog.index
        hosts = self._hosts.get(name, {})
        found = [each for where, each in hosts.items() if region in ("", where)]
        if is_id(name) and not any(hosts.values()):
            location = self._remote_nodes.get(name)
            if location is not None and region in ("", location.region.lower()):
                return Found(True, [Target(_host(location.host))], is_fetched=True)
            return Found(bool(found), is_fetched=True)
        return Found(bool(found), [Target(_host(host)) for each in found for host in each])

    def _index_hosts(self) -> dict[str, dict[str, list[str]]]:
        """Return id -> region -> hosts, for nodes and instances. The suffixes of an id are there without hosts."""
        hosts: dict[str, dict[str, list[str]]] = {}
        instances = [it for service in self._catalog.services.values() for it in service.instances]
        named = [(it.id, it.region, [it.host]) for it in self._catalog.nodes.values()]
        for it in instances:
            if (node := consul.node_of(it)) and node[0] not in self._catalog.nodes:
                named.append((node[0], it.region, [node[1]]))
        # Any team may choose any free id. It must not add addresses to a node, or to an id by another case.
        nodes = {name.lower() for name, _, _ in named}
        ids = {it.id for it in instances if it.endpoints}
        for it in (it for it in instances if it.service != NODE_SERVICE):
            if (lower := it.id.lower()) not in nodes and (lower == it.id or lower not in ids):
                named.append((it.id, it.region, [host for host, _ in addresses_of(it)]))
        named += ((it.node, it.region, []) for it in instances)
        for name, region, own in named:
            for suffix in _suffixes([name.lower()]):
                known = hosts.setdefault(suffix, {}).setdefault(region.lower(), [])
                known += own if suffix == name.lower() else ()
        return hosts


def _address(label: str) -> Found:
    try:
        address = ip_address(bytes.fromhex(label))
    except ValueError:
        return Found(False, is_certain=True)
    return Found(True, [Target(address)])


def _targets(instances: Sequence[Instance]) -> list[Target]:
    """Return a target for each endpoint. Weights are the capacities, scaled if they are no integers of 16 bits."""
    weights: dict[tuple[Host, int], float] = {}
    without_srv: list[Target] = []
    for instance in instances:
        capacity = 0.0 if instance.capacity == NO_CAPACITY else instance.capacity
        for text, port in (own := addresses_of(instance)):
            host, hosts = _host(text), list[Host](consul.lan_addresses(instance))
            if type(host) not in map(type, hosts):
                is_tagged = instance.owner and isinstance(host, IPv6Address)  # an agent sets lan_ipv6 to it
                hosts.insert(0 if is_tagged else len(hosts), host)
            address = hosts[0], port if consul.has_port(instance) else 0
            weights[address] = weights.get(address, 0.0) + capacity / len(own)
            without_srv += map(Target, hosts[1:])
    fit = all(weight.is_integer() and weight <= WEIGHT_MAX for weight in weights.values())
    scale = 1.0 if fit else WEIGHT_MAX / max(weights.values())
    return [Target(*address, max(1, round(it * scale)) if it else 0) for address, it in weights.items()] + without_srv


def _host(text: str) -> Host:
    try:
        return ip_address("127.0.0.1" if text == "localhost" else text.partition("%")[0])
    except ValueError:
        return text


def _tags(instance: Instance) -> set[str]:
    return {text.lower() for name, value in instance.tags.items() for text in (name, f"{name}={value}")}


def _suffixes(names: Iterable[str]) -> set[str]:
    """`a.b.c` -> `a.b.c`, `b.c`, `c`."""
    return {".".join(labels[at:]) for labels in (name.split(".") for name in names) for at in range(len(labels))}
