"""The JSON documents of Consul's API for one node, service or check. A region is a datacenter."""

from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_address
from typing import Any
from uuid import NAMESPACE_DNS, uuid5

from mpreg_consul import checks, registration
from mpreg_consul.registration import OMITTED, OVERRIDE, WARNING_WEIGHT, agent_of, name_of, node_of, service_id, tags_of
from mpreg_core import NODE_FAILED, HealthCheck, Instance
from mpreg_node import CatalogCache, KnownNode

Document = dict[str, Any]

CONSUL_VERSION = "1.8.0"
"""The version that clients see. Nomad places a job with services only beside an agent of 1.7 or later."""

_STATUSES: dict[str | None, str] = {ours: theirs for theirs, ours in checks.STATUS_OF.items()}
_ALIVE, _FAILED = (
    HealthCheck(id="serfHealth", name="Serf Health Status", status="healthy", output="Agent alive and reachable"),
    HealthCheck(id="serfHealth", name="Serf Health Status", status="unhealthy", output="Agent not live or unreachable"),
)
_SERF_ALIVE, _SERF_FAILED = 1, 4


class Documents:
    """Renders an instance, its node or its checks."""

    def __init__(self, catalog: CatalogCache) -> None:
        self._catalog = catalog

    def node(self, instance: Instance) -> Document:
        """Return the node as `catalog/nodes` has it."""
        name, copy = agent_of(instance), node_of(instance.tags)
        known = None if copy.is_external else self._catalog.nodes.get(name)
        host = known.host if known is not None else copy.address
        has_defaults = host and not copy.is_external
        tagged = dict.fromkeys(("lan", "wan", *_address_tags(host)), host) if has_defaults else copy.tagged_addresses
        return {
            "ID": copy.id if copy.is_external else node_uuid(name),
            "Node": name,
            "Address": host,
            "Datacenter": instance.region,
            "TaggedAddresses": tagged,
            "Meta": known.tags if known is not None and known.tags else copy.meta,
        }

    def agent_service(self, instance: Instance) -> Document:
        """Return the service as `agent/services` has it."""
        tags, (host, port) = instance.tags, registration.address_of(instance)
        if "address" in tags.get(OMITTED, "") and host == self.node(instance)["Address"]:
            host = ""
        defaults = () if node_of(tags).is_external else _address_tags(host)
        tagged = {tag: {"Address": host, "Port": port} for tag in defaults}
        for tag, given in registration.tagged_addresses_of(instance).items():
            tagged[tag] = {"Address": given.address, "Port": given.port}
        warning = int(registration.number(tags, WARNING_WEIGHT, 1))
        return {
            "ID": service_id(instance),
            "Service": name_of(instance),
            "Tags": tags_of(instance),
            "Meta": registration.meta_of(instance),
            "Address": host,
            "Port": port,
            **({"TaggedAddresses": tagged} if tagged else {}),
            "Weights": {"Passing": min(max(1, round(instance.capacity)), 65_535), "Warning": warning},
            "EnableTagOverride": OVERRIDE in tags,
            "Datacenter": instance.region or self._catalog.region,
        }

    def service(self, instance: Instance) -> Document:
        """Return the service as `catalog/node` has it."""
        return self.agent_service(instance) | self._indexes(instance)

    def catalog_service(self, instance: Instance) -> Document:
        """Return an entry of `catalog/service`."""
        node, service = self.node(instance), self.agent_service(instance)
        node["NodeMeta"], service["Name"] = node.pop("Meta"), service.pop("Service")
        del service["Datacenter"]
        return node | {f"Service{name}": value for name, value in service.items()} | self._indexes(instance)

    def health(self, instance: Instance) -> Document:
        """Return an entry of `health/service`."""
        found = self.node_checks(instance) + self.service_checks(instance)
        return {"Node": self.node(instance), "Service": self.service(instance), "Checks": found}

    def agent_health(self, instance: Instance) -> Document:
        """Return an entry of `agent/health/service`."""
        found = _checks(instance, checks.node_checks(instance)) + self.service_checks(instance)
        status = worst("maintenance" if it["Type"] == "maintenance" else it["Status"] for it in found)
        return {"AggregatedStatus": status, "Service": self.agent_service(instance), "Checks": found}

    def agent_checks(self, instance: Instance) -> list[Document]:
        """Return the checks that a registration adds to `agent/checks`."""
        of_node = [it for it in checks.node_checks(instance) if not it.of_node]
        return _checks(instance, of_node) + self.service_checks(instance)

    def service_checks(self, instance: Instance) -> list[Document]:
        """Return the checks of the service."""
        if not (found := checks.service_checks(instance)):
            return []
        own = {"ServiceID": service_id(instance), "ServiceName": name_of(instance), "ServiceTags": tags_of(instance)}
        return _checks(instance, found, own | self._indexes(instance))

    def node_checks(self, instance: Instance) -> list[Document]:
        """Return the checks of the node. Its failure does not count for an application that has outlived it."""
        found = checks.node_checks(instance)
        if not node_of(instance.tags).is_external:
            node = self._catalog.nodes.get(agent_of(instance))
            has_failed = not instance.is_available and (
                (node is not None and node.status == "failed") or any(it.id == NODE_FAILED for it in instance.checks)
            )
            found.append(_FAILED if has_failed else _ALIVE)
        return _checks(instance, found)

    def _indexes(self, instance: Instance) -> Document:
        service = self._catalog.services.get(instance.service)
        created, modified = service.indexes.get((instance.id, instance.node), (0, 0)) if service else (0, 0)
        return {"CreateIndex": created, "ModifyIndex": modified}


def _checks(instance: Instance, found: list[HealthCheck], of_service: Document | None = None) -> list[Document]:
    node, definitions, documents = agent_of(instance), node_of(instance.tags).definitions, []
    for check in sorted(found, key=lambda it: it.id.lower()):
        kind, definition = definitions.get(check.id) or (checks.type_of(check), {})
        documents.append(
            {
                "Node": node,
                "CheckID": check.id,
                "Name": check.name,
                "Status": _STATUSES.get(check.status, "critical"),
                "Notes": check.notes,
                "Output": check.output,
                "Type": kind,
                "Definition": definition,
                **(of_service or {"ServiceID": "", "ServiceName": "", "ServiceTags": []}),
            }
        )
    return documents


def worst(statuses: Iterable[str]) -> str:
    """Return the `AggregatedStatus`."""
    return max(statuses, key=("passing", "warning", "critical", "maintenance").index, default="passing")


def member(node: KnownNode, *, is_wan: bool = False) -> Document:
    """Return an entry of `agent/members`. Hubs stand for Consul's servers."""
    role = {"role": "node"} if node.tier == "cluster" else {"role": "consul", "port": str(node.port)}
    return {
        "Name": f"{node.id}.{node.region}" if is_wan else node.id,
        "Addr": node.host,
        "Port": node.port,
        "Tags": {"dc": node.region, "id": node_uuid(node.id), "build": f"{CONSUL_VERSION}:", "segment": "", **role},
        "Status": _SERF_FAILED if node.status == "failed" else _SERF_ALIVE,
    }


@lru_cache(maxsize=4096)
def node_uuid(name: str) -> str:
    """Return the `ID` of a node. Consul's clients expect a UUID."""
    return str(uuid5(NAMESPACE_DNS, f"{name}.node.mpreg"))


@lru_cache(maxsize=4096)
def _address_tags(host: str) -> tuple[str, ...]:
    """Return the keys of `TaggedAddresses` for an IP address. A host name has none."""
    try:
        version = ip_address(host).version
    except ValueError:
        return ()
    return f"lan_ipv{version}", f"wan_ipv{version}"
