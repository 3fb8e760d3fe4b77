"""Gives a joining hub its id, its parent and its configuration, as `mpreg init` would have."""

from collections.abc import Mapping
from itertools import chain, count
from typing import Any

import msgspec
from msgspec import structs

from mpreg_core.contracts.members import Address
from mpreg_core.errors import ConflictError
from mpreg_core.ids import PLANES, NodeId
from mpreg_core.names import Endpoint
from mpreg_node.api.security.invitations import Invitation
from mpreg_node.api.security.messages import KnownNode
from mpreg_node.config.model import SECTION_OF, Choice, NodeConfig, Peer, Section


def default_address(host: str) -> Address:
    it = Peer()
    return Address(host, it.gossip_port, it.membership_port, it.consensus_port, it.routing_port, it.listen_port)


def place(invitation: Invitation, host: str, nodes: Mapping[NodeId, KnownNode]) -> KnownNode:
    """Return the new hub. A further regional hub of a region is a standby. Raises `ConflictError`."""
    region, tier, name = invitation.region, invitation.tier, invitation.replaces
    if name in nodes and nodes[name].is_present:
        raise ConflictError(f"expected a hub that is gone, but {name} runs: stop it first")
    for other in nodes.values():
        if host and other.id != name and host in (other.id.lower(), other.address.host.lower()):
            advice = f"give another --host, or replace that hub with `mpreg invite --replace {other.id}`"
            raise ConflictError(f"{host} is the host of {other.id}: {advice}")
    regional = _hubs(nodes, region, "regional")
    if tier == "local" and not regional:
        regions = ", ".join(sorted({it.region for it in nodes.values() if it.tier == "regional"})) or "none"
        raise ConflictError(f"expected a region with a regional hub ({regions}), got {region}: add that hub first")
    primary = regional[0].id if tier == "regional" and regional and regional[0].id != name else ""
    if not name:
        role = f"{region}-{'standby' if primary else tier}"
        ids = chain([f"{role}-1" if tier == "local" else role], (f"{role}-{number}" for number in count(2)))
        name = next(it for it in ids if it not in nodes)
    return KnownNode(name, tier, region, default_address(host), primary)


def configuration(new: KnownNode, nodes: Mapping[NodeId, KnownNode], own: NodeConfig) -> dict[str, Any]:
    """Return the new hub's place, and the settings that it shares with this hub. It has no paths and no listeners."""
    others = {name: it for name, it in nodes.items() if name != new.id}
    top = [it for it in (*others.values(), new) if it.tier == "global"]
    node = {"id": new.id, "region": new.region, "hub_tier": new.tier}
    federation = _plain(structs.replace(own.federation, peers={}, bootstrap_expect=None))
    federation["seeds"] = [str(Endpoint(it.address.host, it.address.membership)) for it in top]
    if new.tier == "global":
        federation["bootstrap_expect"] = len(top)
    else:
        regional = _hubs(others, new.region, "regional")
        above = _hubs(others, new.region, "global") or [others[own.node.id]]
        node["parent_hub"] = (regional if new.tier == "local" else above)[0].id
        federation["peers"] = {it.id: _peer(it.address) for it in (*above, *regional)}
    if new.stands_by_for:
        node["stands_by_for"] = new.stands_by_for
    sections = {name: _plain(getattr(own, name)) for name in (*SECTION_OF.values(), "hubs", "memory")}
    sections["tiers"] = {
        tier: {SECTION_OF[family]: _plain(it) for family, it in choices.items()} for tier, choices in own.tiers.items()
    }
    shared = ("gossip_keys", "network_is_encrypted", "authentication", "authorization")
    sections["security"] = {key: it for key, it in _plain(own.security).items() if key in shared}
    return {"node": node, "federation": federation} | {name: it for name, it in sections.items() if it}


def _hubs(nodes: Mapping[NodeId, KnownNode], region: str, tier: str) -> list[KnownNode]:
    """Return the hubs of a region and a tier, the standby hubs last."""
    found = (it for it in nodes.values() if (it.region, it.tier) == (region, tier))
    return sorted(found, key=lambda it: (it.stands_by_for, it.id))


def _peer(address: Address) -> object:
    ports = {f"{plane}_port": address.port(plane) for plane in PLANES}
    return address.host if address == default_address(address.host) else {"host": address.host, **ports}


def _plain(value: object) -> Any:
    """Return a part of a configuration as a file has it, without the defaults."""
    if isinstance(value, Choice):
        return _plain(({"strategy": value.strategy} if value.strategy else {}) | dict(value.options))
    if isinstance(value, Section):
        defaults = structs.asdict(type(value)())
        return {key: _plain(it) for key, it in structs.asdict(value).items() if it != defaults.get(key)}
    if isinstance(value, Mapping):
        return {key: _plain(it) for key, it in value.items()}
    return msgspec.to_builtins(value, enc_hook=str)
