"""A service of Consul as a registered application of mpreg, and back.

| Consul | mpreg |
|---|---|
| `ID`, which is unique at its agent | the id `ID.NODE` |
| `Address`, `Port` | the endpoint `http://ADDRESS:PORT/` |
| the tags `a` and `b=c` | the tags `{a: "", b: c}` |
| `Weights.Passing` | the capacity |
| its agent | the owner; a service of `catalog/register` has none |
| the checks of a node | those of a registration of `NODE_SERVICE` |
| `Meta` and all else | tags that begin with `consul.` |

So a registration is journaled as any other, and each node can show it in full. Any application may set any tag, so a
wrong value in one of these tags counts as none.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from typing import Any

import msgspec
from msgspec import Struct, structs

from mpreg_admin_http import CONSUL_META_PREFIX, CONSUL_PREFIX
from mpreg_consul.inputs import ServiceFields, TaggedAddress
from mpreg_core import NODE_SERVICE, Cluster, Instance, InvalidInputError
from mpreg_core.limits import REGISTRATION_BYTES_MAX
from mpreg_core.names import is_id
from mpreg_node import addresses_of

PREFIX, META = CONSUL_PREFIX, CONSUL_META_PREFIX
ID, AGENT, OMITTED, WARNING_WEIGHT = (f"{PREFIX}{it}" for it in ("id", "agent", "omitted", "warning"))
NAME, NODE, ADDRESSES, OVERRIDE = (f"{PREFIX}{it}" for it in ("name", "node", "addresses", "override"))

ORDER = f"{PREFIX}order"
"""The `Tags` as indexes into their sorted set, unless they are that set. mpreg's tags have no order."""

ESCAPED = f"{PREFIX}tag."
"""Prefix for one of the `Tags` that is empty or begins with `consul.`."""


class NodeRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The node of a registration. Each has a copy, because a reader knows only the members of its own pools.

    An external node is one of `catalog/register`. Only that has an `id`, `tagged_addresses`, and the `Type` and
    `Definition` of the registration's checks in `definitions`.
    """

    address: str = ""
    meta: dict[str, str] = {}
    is_external: bool = False
    id: str = ""
    tagged_addresses: dict[str, str] = {}
    definitions: dict[str, tuple[str, dict[str, Any]]] = {}


def instance_id(service_id: str, agent: str) -> str:
    """Return `ID.NODE`. If that is no valid id, return its valid characters and a hash."""
    whole = f"{service_id}.{agent}"
    return whole if is_id(whole) else _hashed(whole)


def stored_name(service: str) -> str:
    """Return the name of a service in the registry. Consul allows any character, and ignores the case."""
    return service if is_id(service) else _hashed(service.lower())


def _hashed(whole: str) -> str:
    readable = re.sub(r"[^A-Za-z0-9]+", "-", whole).strip("-")[:46] or "consul"
    return f"{readable}-{sha256(whole.encode()).hexdigest()[:16]}"


def record_of(name: str, service: ServiceFields, node: str) -> Cluster:
    """Return the registration of a service, without checks. `at_node` completes it."""
    if name == NODE_SERVICE:
        raise InvalidInputError(f"expected another service name than {name}, which holds the checks of nodes")
    own = {
        ID: service.id or name,
        NAME: "" if is_id(name) else name,
        AGENT: node,
        OMITTED: ",".join(it for it, value in (("address", service.address), ("port", service.port)) if not value),
        WARNING_WEIGHT: str(service.weights.warning) if service.weights.warning != 1 else "",
        ADDRESSES: msgspec.json.encode(service.tagged_addresses).decode() if service.tagged_addresses else "",
        OVERRIDE: "true" if service.enable_tag_override else "",
    }
    record = Cluster(
        id=instance_id(own[ID], node),
        services=(stored_name(name),),
        endpoints=(endpoint_of(service.address or "localhost", service.port),),
        capacity=float(service.weights.passing),
        tags={META + key: value for key, value in service.meta.items()} | {key: it for key, it in own.items() if it},
    )
    return with_tags(record, service.tags)


def record_of_node(node: str) -> Cluster:
    """Return the registration for the checks of a node. No service has its empty service id."""
    return Cluster(id=instance_id("", node), services=(NODE_SERVICE,), tags={AGENT: node, OMITTED: "address,port"})


def at_node(record: Cluster, node: NodeRecord) -> Cluster:
    """Return a registration with a copy of its node, and with that node's address if it has none of its own."""
    if "address" in record.tags.get(OMITTED, ""):
        record = structs.replace(record, endpoints=(endpoint_of(node.address, address_of(as_instance(record))[1]),))
    return structs.replace(record, tags=record.tags | {NODE: msgspec.json.encode(node).decode()})


def endpoint_of(host: str, port: int) -> str:
    """Return the endpoint for an `Address` and a `Port`."""
    if not re.fullmatch(r"[\w.:-]+", host, re.ASCII):
        raise InvalidInputError(f"expected an IP address or a host name, got {host!r:.80}", where="Address")
    return "http://" + (f"[{host}]" if ":" in host else host) + (f":{port}/" if port else "/")


def with_tags(record: Cluster, texts: list[str]) -> Cluster:
    """Replace the `Tags`. One that cannot be split without loss, such as a second `a=...`, has no value."""
    if (size := sum(map(len, texts))) > REGISTRATION_BYTES_MAX:  # the registry counts a duplicate only once
        raise InvalidInputError(f"expected at most {REGISTRATION_BYTES_MAX} bytes, got {size}", where="Tags")
    tags: dict[str, str] = {}
    ranks = {text: rank for rank, text in enumerate(sorted(set(texts)))}
    for text in dict.fromkeys(texts):
        name, _, value = text.partition("=")
        if not text or text.startswith(PREFIX):
            tags[ESCAPED + text] = ""
        else:
            tags |= {name: value} if name and value and name not in tags and name not in ranks else {text: ""}
    if texts != list(ranks):
        tags[ORDER] = ",".join(str(ranks[text]) for text in texts)
    others = {name: it for name, it in record.tags.items() if name != ORDER and not _is_of_tags(name)}
    return structs.replace(record, tags=tags | others)


def _is_of_tags(name: str) -> bool:
    return not name.startswith(PREFIX) or name.startswith(ESCAPED)


def as_instance(record: Cluster) -> Instance:
    """Return a registration as the catalog lists it."""
    return Instance(
        service=record.services[0], id=record.id, kind="application", node=record.hub, hub=record.hub,
        region=record.region, status=record.status, endpoints=record.endpoints, tags=record.tags,
        capacity=record.capacity, owner=record.owner, checks=record.checks,
    )  # fmt: skip


# from an instance of the catalog


def as_record(instance: Instance) -> Cluster:
    """Return the registration of an instance."""
    return Cluster(
        id=instance.id, services=(instance.service,), endpoints=instance.endpoints, capacity=instance.capacity,
        tags=instance.tags, checks=instance.checks,
    )  # fmt: skip


def service_id(instance: Instance) -> str:
    """Return the instance's id for Consul's clients."""
    return instance.tags.get(ID, instance.id)


def name_of(instance: Instance) -> str:
    """Return the name of the instance's service for Consul's clients."""
    name = instance.tags.get(NAME)
    return name if name and stored_name(name) == instance.service else instance.service


def agent_of(instance: Instance) -> str:
    """Return the instance's node for Consul's clients: the one that took its registration."""
    return instance.tags.get(AGENT) or instance.owner or instance.node


def node_of(tags: Mapping[str, str]) -> NodeRecord:
    """Return the copy of the node in the tags of an instance or a registration. It may be empty."""
    return _decoded_node(tags.get(NODE, ""))


@lru_cache(maxsize=256)
def _decoded_node(text: str) -> NodeRecord:
    with suppress(msgspec.MsgspecError, RecursionError):
        return msgspec.json.decode(text, type=NodeRecord)
    return NodeRecord()


def address_of(instance: Instance) -> tuple[str, int]:
    """Return the host in its original case, and the `Port`."""
    if not instance.endpoints:
        return "", 0
    (host, port), endpoint = addresses_of(instance)[0], instance.endpoints[0]
    at = endpoint.lower().find(host.lower(), len("http://"))
    return endpoint[at : at + len(host)], 0 if "port" in instance.tags.get(OMITTED, "") else port


def tagged_addresses_of(instance: Instance) -> dict[str, TaggedAddress]:
    """Return the `TaggedAddresses` that were registered."""
    if ADDRESSES in instance.tags:
        with suppress(msgspec.MsgspecError, RecursionError):
            return msgspec.json.decode(instance.tags[ADDRESSES], type=dict[str, TaggedAddress])
    return {}


def tags_of(instance: Instance) -> list[str]:
    """Return the `Tags`."""
    tags = instance.tags
    texts = [f"{name}={it}" if it else name.removeprefix(ESCAPED) for name, it in tags.items() if _is_of_tags(name)]
    if ORDER in tags:
        texts.sort()
        with suppress(ValueError, IndexError):
            ordered = [texts[int(rank)] for rank in tags[ORDER].split(",")]
            return ordered if sum(map(len, ordered)) <= REGISTRATION_BYTES_MAX else texts
    return texts


def meta_of(instance: Instance) -> dict[str, str]:
    """Return the `Meta`. An instance that did not register through this API has its tags there, too."""
    if ID not in instance.tags:
        return instance.tags
    return {name.removeprefix(META): value for name, value in instance.tags.items() if name.startswith(META)}


def number(tags: Mapping[str, str], name: str, default: float = 0.0) -> float:
    """Return the number in a tag."""
    text = tags.get(name, "")
    return float(text) if re.fullmatch(r"[0-9]{1,12}(\.[0-9]+)?(e[+-]0[0-9])?", text) else default
