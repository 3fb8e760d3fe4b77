"""The reads of `catalog/` and `health/`: which entries a query selects from the catalog cache, and in which order."""

from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import Literal, NamedTuple

from msgspec import structs

from mpreg_consul import registration, shapes
from mpreg_consul.access import EVERYTHING, Visibility
from mpreg_consul.checks import node_checks
from mpreg_consul.documents import Document, Documents
from mpreg_consul.filters import parse_filter
from mpreg_consul.registration import agent_of, service_id, tags_of
from mpreg_core import Endpoint, HealthCheck, Instance
from mpreg_core.api.clusters import CLUSTER_STATUSES, NODE_FAILED, NODE_SERVICE
from mpreg_core.contracts.members import great_circle_km
from mpreg_node import CachedService, CatalogCache, KnownNode, distance_key

View = Literal["services", "service", "nodes", "node", "node_services", "health", "checks", "state", "node_checks"]

OF_A_SERVICE: frozenset[View] = frozenset(("service", "health", "checks"))
AGENT = "_agent"
TIER_ORDER = ("global", "regional", "local")

SERVERS = "consul"
"""The service of Consul's servers. The hubs stand for them."""

_SHAPES: Mapping[View, shapes.Shape] = {
    "services": shapes.CATALOG_SERVICE, "service": shapes.CATALOG_SERVICE, "nodes": shapes.NODE,
    "node": shapes.SERVICE, "node_services": shapes.SERVICE, "health": shapes.HEALTH,
    "checks": shapes.CHECK, "state": shapes.CHECK, "node_checks": shapes.CHECK,
}  # fmt: skip


class Query(NamedTuple):
    """A read of the catalog. `name` is a service, a node or a check status, as the `view` needs."""

    view: View
    name: str = ""
    region: str = ""
    tags: frozenset[str] = frozenset()
    passing: bool = False
    near: str = ""
    pretty: bool = False
    filter: str = ""
    node_meta: tuple[str, ...] = ()
    visible: Visibility = EVERYTHING

    @property
    def is_of_one_service(self) -> bool:
        """True if the answer depends on no other service than `name`."""
        return self.view in OF_A_SERVICE and self.name.lower() != SERVERS


def service_named(catalog: CatalogCache, name: str) -> CachedService | None:
    """Return a service. Consul ignores the case of its name. Of other spellings, lower case wins, as in DNS."""
    services, lower = catalog.services, name.lower()
    return services.get(name) or services.get(max((it for it in services if it.lower() == lower), default=name))


class _Memo[T]:
    """Caches a function of an instance, so that one change does not render all instances again."""

    def __init__(self, catalog: CatalogCache, render: Callable[[Instance], T]) -> None:
        self._catalog = catalog
        self._render = render
        self._nodes = catalog.nodes
        self._entries: dict[tuple[str, str, str], tuple[Instance, object, T]] = {}
        self._entries_max = 0

    def __call__(self, instance: Instance) -> T:
        catalog, key = self._catalog, (instance.service, instance.id, instance.node)
        if self._nodes is not catalog.nodes or len(self._entries) > self._entries_max:
            self._nodes, self._entries = catalog.nodes, {}
            self._entries_max = 2 * (len(catalog.nodes) + sum(len(it.instances) for it in catalog.services.values()))
        entry = self._entries.get(key)
        if entry is None or entry[0] is not instance:
            service = catalog.services.get(instance.service)
            indexes = service.indexes.get(key[1:]) if service is not None else None
            value = entry[2] if entry is not None and entry[:2] == (instance, indexes) else self._render(instance)
            entry = self._entries[key] = instance, indexes, value
        return entry[2]


class Views:
    """Renders queries."""

    def __init__(self, catalog: CatalogCache, documents: Documents) -> None:
        self._catalog = catalog
        self._documents = documents
        self._health = _Memo(catalog, documents.health)
        self._catalog_service = _Memo(catalog, documents.catalog_service)
        self._service_checks = _Memo(catalog, documents.service_checks)
        self._tags = _Memo(catalog, tags_of)
        self._definition = _Memo(catalog, lambda it: (agent_of(it), documents.agent_service(it)))

    def render(self, query: Query) -> object:
        """Return the answer to a query. Raises `InvalidInputError` for its filter."""
        documents, test = self._documents, parse_filter(query.filter, _SHAPES[query.view])
        entry = self._health if query.view == "health" else self._catalog_service

        def is_selected(instance: Instance) -> bool:
            return not query.filter or test(entry(instance))

        match query.view:
            case "services":
                tags: dict[str, set[str]] = {}
                for instance in filter(is_selected, self._services(query, query.region)):
                    tags.setdefault(registration.name_of(instance), set()).update(self._tags(instance))
                return {name: sorted(each) for name, each in sorted(tags.items())}
            case "service" | "health":
                return [entry(it) for it in self._instances(query, is_selected)]
            case "nodes":
                nodes = map(documents.node, self._nodes(query, query.region or self._catalog.region))
                return self._by_node(filter(test, nodes), query.near)
            case "node" | "node_services":
                node = next(map(documents.node, self._nodes(query, query.region)), None)
                instances = sorted(self._services(query, query.region), key=service_id)
                services = list(filter(test, map(documents.service, instances)))
                if query.view == "node_services":
                    return {"Node": node, "Services": services if node else None}
                return node and {"Node": node, "Services": {it["ID"]: it for it in services}}
            case "checks" | "state" | "node_checks":
                return self._by_node(filter(test, self._checks(query)), query.near)

    def subject(self, query: Query) -> object:
        """Return what a query selects from, or None if that is its answer. In Consul, any change of it wakes the query.

        Clients rely on that: a watch of `catalog/services` tells them of every instance.
        """
        whole = query._replace(tags=frozenset(), passing=False, filter="", node_meta=())
        if query.view == "services":
            return [self._definition(it) for it in self._services(whole, query.region)]
        return self.render(whole) if whole != query else None

    def is_filtered(self, query: Query) -> bool:
        """True if grants hide entries. It ignores `filter` and `tag`, with which a caller could probe hidden ones."""
        if query.visible is EVERYTHING or query.view == "nodes":
            return False
        if query.view in OF_A_SERVICE:
            service = service_named(self._catalog, query.name)
            return not query.visible.includes(service.name if service is not None else query.name)
        instances = self._services(query._replace(visible=EVERYTHING), query.region)
        return not all(map(query.visible.includes, sorted({it.service for it in instances})))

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

    def _checks(self, query: Query) -> list[Document]:
        documents = self._documents
        if query.view == "checks":
            return [check for it in self._instances(query, lambda _: True) for check in self._service_checks(it)]
        region, status = query.region, "any"
        if query.view == "state":
            region, status = region or self._catalog.region, query.name
        found = [check for it in self._nodes(query, region) for check in documents.node_checks(it)]
        found += (check for it in self._services(query, region) for check in self._service_checks(it))
        return [check for check in found if status in ("any", check["Status"])]

    def _instances(self, query: Query, is_selected: Callable[[Instance], bool]) -> list[Instance]:
        """Without a region: those that should get the traffic, and the local ones that do not because they are down."""
        service, here = service_named(self._catalog, query.name), self._catalog.region
        if service is not None and not query.visible.includes(service.name):
            service = None
        instances = service.instances if service is not None and service.name != NODE_SERVICE else ()
        if query.name.lower() == SERVERS and query.visible.includes(SERVERS):
            instances += tuple(it for it in self._servers() if it.region == (query.region or here))
        # Clients pick any entry and connect to it, so entries without an address are listed only if none has one.
        found = self._at_nodes([it for it in instances if it.endpoints] or instances, query, query.region)
        if query.tags:
            found = [it for it in found if query.tags <= {tag.lower() for tag in self._tags(it)}]
        found = list(filter(is_selected, found))
        if service is not None and not query.region:
            preferred = service.preferred(found, here)
            weighted = {(it.id, it.node): it for it in preferred}
            regions = {it.region for it in preferred} or {here}
            found = [
                weighted.get((it.id, it.node), it)
                for it in found
                if it.region in regions or (it.region == here and not it.is_available)
            ]
        return self._sorted((it for it in found if not query.passing or it.is_available), query.near)

    def _services(self, query: Query, region: str) -> list[Instance]:
        """Return the instances of all visible services."""
        services = (service for name, service in sorted(self._catalog.services.items()) if name != NODE_SERVICE)
        found = [it for each in services if query.visible.includes(each.name) for it in each.instances]
        return self._at_nodes(found + self._servers() if query.visible.includes(SERVERS) else found, query, region)

    def _nodes(self, query: Query, region: str) -> list[Instance]:
        """Return one instance for each node, which has the node's description and checks."""
        catalog = self._catalog
        nodes = {(it.region, it.id): self._as_server(it) for it in catalog.nodes.values()}
        for service in catalog.services.values():
            for it in service.instances:
                if (key := (it.region, agent_of(it))) not in nodes or registration.NODE in it.tags:
                    nodes[key] = it
        nodes |= {(it.region, agent_of(it)): it for it in self._node_records()}
        return self._at_nodes(nodes.values(), query, region)

    def _at_nodes(self, instances: Iterable[Instance], query: Query, region: str) -> list[Instance]:
        """Return the instances whose nodes a query selects."""
        found = [it for it in instances if region in ("", it.region)]
        if query.view in ("node", "node_services", "node_checks"):
            found = [it for it in found if agent_of(it).lower() == query.name.lower()]
        if wanted := dict(pair.partition(":")[::2] for pair in query.node_meta).items():
            found = [it for it in found if wanted <= self._documents.node(it)["Meta"].items()]
        return found

    def _node_records(self) -> tuple[Instance, ...]:
        service = self._catalog.services.get(NODE_SERVICE)
        return service.instances if service is not None else ()

    def _servers(self) -> list[Instance]:
        records = {it.owner: it for it in self._node_records()}
        return [self._as_server(it, records.get(it.id)) for it in self._catalog.nodes.values() if it.tier in TIER_ORDER]

    @staticmethod
    def _as_server(node: KnownNode, record: Instance | None = None) -> Instance:
        checks = [structs.replace(it, of_node=True) for it in node_checks(record)] if record is not None else []
        if node.status == "failed":
            checks.append(HealthCheck(id=NODE_FAILED, of_node=True, status="unhealthy"))
        status = max(
            (it.status or "unhealthy" for it in checks), key=CLUSTER_STATUSES.index, default=CLUSTER_STATUSES[0]
        )
        return Instance(
            service=SERVERS, id=node.id, kind="node", node=node.id, hub=node.id, region=node.region, status=status,
            endpoints=(f"http://{Endpoint(node.host, node.port)}/",), checks=tuple(checks),
            tags={registration.ID: SERVERS, registration.OMITTED: "address"},
        )  # fmt: skip

    def _sorted(self, instances: Iterable[Instance], near: str) -> list[Instance]:
        by_name = sorted(instances, key=lambda it: (agent_of(it), service_id(it)))
        if near in (AGENT, self._catalog.node_id):
            return sorted(by_name, key=lambda it: (agent_of(it) != self._catalog.node_id, distance_key(it)))
        return sorted(by_name, key=lambda it: self._km(near, agent_of(it))) if near else by_name

    def _by_node(self, entries: Iterable[Document], near: str) -> list[Document]:
        origin = self._catalog.node_id if near == AGENT else near
        by_name = sorted(entries, key=lambda it: (it["Node"], it.get("CheckID", "").lower()))
        return sorted(by_name, key=lambda it: self._km(origin, it["Node"])) if near else by_name

    def _km(self, origin: str, other: str) -> float:
        """Return the distance of two nodes. A node comes before others in the same place."""
        if origin == other:
            return -1.0
        a, b = (node.coordinates if (node := self._catalog.nodes.get(it)) else None for it in (origin, other))
        return great_circle_km(a, b) if a is not None and b is not None else inf
