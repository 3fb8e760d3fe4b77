"""The JSON documents of Consul's API, from the catalog cache. A region is a datacenter."""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from ipaddress import ip_address
from math import inf
from typing import Any, Literal, NamedTuple
from uuid import NAMESPACE_DNS, uuid5

from mpreg_consul import registration
from mpreg_consul.agent import TtlCheck
from mpreg_consul.inputs import CheckStatus
from mpreg_consul.registration import CHECK_NAME, NOTES, OMITTED, TTL, WARNING_WEIGHT, agent_of, tags_of
from mpreg_core import Endpoint, Instance
from mpreg_core.contracts.members import great_circle_km
from mpreg_node import CachedService, CatalogCache, KnownNode, addresses_of, distance_key

Document = dict[str, Any]
View = Literal["services", "service", "nodes", "health", "checks", "state", "node_checks"]

OF_ONE_SERVICE: frozenset[View] = frozenset(("service", "health", "checks"))
AGENT = "_agent"
TIER_ORDER = ("global", "regional", "local")


class Query(NamedTuple):
    """A read of the catalog. `name` is a service, a node or a check status, as the `view` needs."""

    view: View
    name: str = ""
    region: str = ""
    tags: frozenset[str] = frozenset()
    passing: bool = False
    near: str = ""
    pretty: bool = False


def service_named(catalog: CatalogCache, name: str) -> CachedService | None:
    """Return a service. Consul ignores the case of its name."""
    services, lower = catalog.services, name.lower()
    return services.get(name) or services.get(min((it for it in services if it.lower() == lower), default=name))


class Documents:
    """Renders queries. `ttl_checks` have the output of this node's TTL checks."""

    def __init__(self, catalog: CatalogCache, ttl_checks: Mapping[str, TtlCheck]) -> None:
        self._catalog = catalog
        self._ttl_checks = ttl_checks

    def render(self, query: Query) -> object:
        """Return the document for a query."""
        match query.view:
            case "services":
                tags: dict[str, dict[str, None]] = {}
                for instance in self._all_instances(query.region):
                    tags.setdefault(instance.service, {}).update(dict.fromkeys(tags_of(instance)))
                return {name: list(each) for name, each in tags.items()}
            case "nodes":
                return [self._node(it.id, it.region) for it in self._nodes(query)]
            case "service":
                return [self._catalog_service(it) for it in self._instances(query)]
            case "health":
                return [self._health(it) for it in self._instances(query)]
            case "checks":
                return [check for it in self._instances(query) for check in self.service_checks(it)]
            case "state":
                instances = self._all_instances(query.region or self._catalog.region)
                checks = [self._node_check(it.id) for it in self._nodes(query)]
                checks += (check for it in instances for check in self.service_checks(it))
                return self._by_node([check for check in checks if query.name in ("any", check["Status"])], query.near)
            case "node_checks":
                instances = [it for it in self._all_instances(query.region) if agent_of(it) == query.name]
                node = self._catalog.nodes.get(query.name)
                is_known = instances or (node is not None and query.region in ("", node.region))
                checks = [check for it in instances for check in self.service_checks(it)]
                return self._by_node([self._node_check(query.name), *checks]) if is_known else []

    def datacenters(self) -> list[str]:
        """Return the regions, this node's first, then by distance."""
        catalog, km = self._catalog, dict[str, float]()
        for node in catalog.nodes.values():
            km[node.region] = min(km.get(node.region, inf), self._km(catalog.node_id, node.id))
        return sorted(catalog.regions, key=lambda region: (region != catalog.region, km.get(region, inf), region))

    def hubs(self, region: str) -> list[str]:
        """Return the addresses of the live hubs of a region, the highest first. They stand for Consul's servers."""
        nodes = self._catalog.nodes.values()
        hubs = [it for it in nodes if it.region == region and it.tier in TIER_ORDER and it.status != "failed"]
        return [str(Endpoint(it.host, it.port)) for it in sorted(hubs, key=lambda it: TIER_ORDER.index(it.tier))]

    def agent_service(self, instance: Instance) -> Document:
        """Return the service as `agent/services` has it."""
        omitted = instance.tags.get(OMITTED, "")
        host, port = next(iter(addresses_of(instance)), ("", 0))
        is_nodes = "address" in omitted and host == self._host(agent_of(instance))
        warning = int(registration.number(instance.tags, WARNING_WEIGHT, 1))
        host, port = "" if is_nodes else host, 0 if "port" in omitted else port
        tagged = {tag: {"Address": host, "Port": port} for tag in _address_tags(host)}
        return {
            "ID": registration.service_id(instance),
            "Service": instance.service,
            "Tags": tags_of(instance),
            "Meta": registration.meta_of(instance),
            "Address": host,
            "Port": port,
            **({"TaggedAddresses": tagged} if tagged else {}),
            "Weights": {"Passing": min(max(1, round(instance.capacity)), 65_535), "Warning": warning},
            "EnableTagOverride": False,
            "Datacenter": instance.region,
        }

    def service_checks(self, instance: Instance) -> list[Document]:
        """Return the check of an instance. One without a check has none, unless it must show as not passing."""
        status = _status(instance)
        kind = "ttl" if TTL in instance.tags else instance.check.partition(":")[0].removesuffix("s")
        if not kind and status == "passing":
            return []
        name, output = registration.check_id(instance.tags, instance.id), instance.output or instance.breaker_reason
        own = self._ttl_checks.get(name)
        return [
            {
                "Node": agent_of(instance),
                "CheckID": name,
                "Name": instance.tags.get(CHECK_NAME) or f"Service '{instance.service}' check",
                "Status": status,
                "Notes": instance.tags.get(NOTES, ""),
                "Output": own.output if own is not None and own.instance_id == instance.id else output,
                "ServiceID": registration.service_id(instance),
                "ServiceName": instance.service,
                "ServiceTags": tags_of(instance),
                "Type": "script" if kind == "command" else kind,
                "Definition": {},
                **self._indexes(instance),
            }
        ]

    def _instances(self, query: Query) -> list[Instance]:
        """Without a region: those that should get the traffic, and the local ones that do not because they are down."""
        service, here = service_named(self._catalog, query.name), self._catalog.region
        if service is None:
            return []
        # Clients pick any entry and connect to it, so entries without an address are listed only if none has one.
        listed = [it for it in service.instances if it.endpoints] or service.instances
        found = [it for it in listed if query.tags <= {tag.lower() for tag in tags_of(it)}]
        if query.region:
            found = [it for it in found if it.region == query.region]
        else:
            preferred = service.preferred(found, here)
            weighted = {(it.id, it.node): it for it in preferred}
            regions = {it.region for it in preferred} or {here}
            found = [
                weighted.get((it.id, it.node), it)
                for it in found
                if it.region in regions or (it.region == here and not it.is_available)
            ]
        return self._sorted((it for it in found if not query.passing or it.is_available), query.near)

    def _has_failed(self, name: str, instance: Instance | None = None) -> bool:
        """An application outlives the node through which it registered, so that failure does not count for it."""
        node = self._catalog.nodes.get(name)
        return node is not None and node.status == "failed" and (instance is None or not instance.is_available)

    def _all_instances(self, region: str) -> list[Instance]:
        services = (service for _, service in sorted(self._catalog.services.items()))
        return [it for service in services for it in service.instances if region in ("", it.region)]

    def _sorted(self, instances: Iterable[Instance], near: str) -> list[Instance]:
        by_name = sorted(instances, key=lambda it: (agent_of(it), registration.service_id(it)))
        if near in (AGENT, self._catalog.node_id):
            return sorted(by_name, key=lambda it: (agent_of(it) != self._catalog.node_id, distance_key(it)))
        return sorted(by_name, key=lambda it: self._km(near, agent_of(it))) if near else by_name

    def _by_node(self, checks: list[Document], near: str = "") -> list[Document]:
        origin = self._catalog.node_id if near == AGENT else near
        return sorted(checks, key=lambda it: (self._km(origin, it["Node"]), it["Node"], it["CheckID"]))

    def _nodes(self, query: Query) -> list[KnownNode]:
        catalog = self._catalog
        nodes = [it for it in catalog.nodes.values() if it.region == (query.region or catalog.region)]
        near = catalog.node_id if query.near == AGENT else query.near
        return sorted(nodes, key=lambda it: self._km(near, it.id)) if near else nodes

    def _km(self, origin: str, other: str) -> float:
        """Return the distance of two nodes. A node comes before others in the same place."""
        if origin == other:
            return -1.0
        a, b = (node.coordinates if (node := self._catalog.nodes.get(it)) else None for it in (origin, other))
        return great_circle_km(a, b) if a is not None and b is not None else inf

    def _host(self, name: str) -> str:
        node = self._catalog.nodes.get(name)
        return node.host if node is not None else ""

    def _node(self, name: str, region: str) -> Document:
        host = self._host(name)
        return {
            "ID": node_uuid(name),
            "Node": name,
            "Address": host,
            "Datacenter": region,
            "TaggedAddresses": dict.fromkeys(("lan", "wan", *_address_tags(host)), host) if host else {},
            "Meta": {},
        }

    def _node_check(self, name: str, instance: Instance | None = None) -> Document:
        has_failed = self._has_failed(name, instance)
        return {
            "Node": name,
            "CheckID": "serfHealth",
            "Name": "Serf Health Status",
            "Status": "critical" if has_failed else "passing",
            "Notes": "",
            "Output": "Agent not live or unreachable" if has_failed else "Agent alive and reachable",
            "ServiceID": "",
            "ServiceName": "",
            "ServiceTags": [],
            "Type": "",
            "Definition": {},
        }

    def _health(self, instance: Instance) -> Document:
        return {
            "Node": self._node(agent_of(instance), instance.region),
            "Service": self.agent_service(instance) | self._indexes(instance),
            "Checks": [self._node_check(agent_of(instance), instance), *self.service_checks(instance)],
        }

    def _catalog_service(self, instance: Instance) -> Document:
        node, service = self._node(agent_of(instance), instance.region), self.agent_service(instance)
        node["NodeMeta"], service["Name"] = node.pop("Meta"), service.pop("Service")
        del service["Datacenter"]
        return node | {f"Service{name}": value for name, value in service.items()} | self._indexes(instance)

    def _indexes(self, instance: Instance) -> Document:
        indexes = self._catalog.services[instance.service].indexes[instance.id, instance.node]
        return {"CreateIndex": indexes.created, "ModifyIndex": indexes.modified}


@lru_cache(maxsize=4096)
def node_uuid(name: str) -> str:
    """Return the `ID` of a node. Consul's clients expect a UUID."""
    return str(uuid5(NAMESPACE_DNS, f"{name}.node.mpreg"))


def _address_tags(host: str) -> list[str]:
    """Return the keys of `TaggedAddresses` for an IP address. A host name has none."""
    try:
        return [f"{network}_ipv{ip_address(host).version}" for network in ("lan", "wan")]
    except ValueError:
        return []


def _status(instance: Instance) -> CheckStatus:
    if instance.is_available:
        return "passing"
    return "warning" if instance.status in ("healthy", "degraded") else "critical"
