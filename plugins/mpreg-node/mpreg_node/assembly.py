"""Composition root: builds a node from its plan and the installed plugins."""

import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

from mpreg_core import __version__
from mpreg_core.contracts.caller import CallerSpec
from mpreg_core.contracts.events import MemberChanged, Occurrence
from mpreg_core.contracts.members import Address
from mpreg_core.contracts.merge import MergePolicySpec
from mpreg_core.contracts.transport import Transport, TransportContext
from mpreg_core.errors import ConfigError
from mpreg_core.ids import Plane
from mpreg_core.limits import PROPOSALS_MAX
from mpreg_core.names import Endpoint, is_id
from mpreg_core.units import ns
from mpreg_node.config.model import NodeConfig, Peer
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.spec import FeatureSpec
from mpreg_node.kernel.bindings import (
    NODE_JOURNAL,
    Chosen,
    NodeBindings,
    NodeSettings,
    PartsOf,
    PoolBindings,
    as_plugin_error,
    decode_remembered,
    part_of,
)
from mpreg_node.plan import Plan
from mpreg_node.plugins.registry import Plugins
from mpreg_node.plugins.resolve import Resolved
from mpreg_node.runtime import clock
from mpreg_node.runtime.addresses import addresses_of, guess_address
from mpreg_node.runtime.callers import Callers
from mpreg_node.runtime.driver import Driver
from mpreg_node.runtime.transports import Relay, Transports
from mpreg_node.security.roles import authorization_of

if TYPE_CHECKING:
    from mpreg_node.security.datagram_cipher import DatagramCipher

WILDCARDS = frozenset(("0.0.0.0", "::", ""))


def assemble(
    plan: Plan,
    plugins: Plugins,
    on_occurrences: Callable[[list[Occurrence]], None],
    *,
    seed: int | None = None,
    lacks_revocations: bool = False,
) -> tuple[Driver, Mapping[Plane, Endpoint]]:
    """Load the plan's journals, and return the driver and its listen endpoints. Raises `StorageError`.

    `on_occurrences` is as in `Driver`, and `lacks_revocations` as in `NodeSettings`.
    `seed` makes random choices repeatable.
    """
    config, parts = plan.config, parts_of(plan.resolved)
    records = plan.journal.load(partial(_has_peers, config))
    merges = {spec.name: spec.merge for spec in plugins.of(MergePolicySpec)}
    relays = {tier: chosen.spec.name for tier, chosen in plan.relays.items()}
    rng_seed = int.from_bytes(os.urandom(8), "big") if seed is None else seed
    network = config.network
    ports: dict[Plane, int] = {
        "gossip": network.gossip_port,
        "membership": network.membership_port,
        "consensus": network.consensus_port,
        "routing": network.routing_port,
    }

    def make_core(bound: Mapping[Plane, Endpoint]) -> NodeCore:
        settings = settings_of(config, bound, records, rng_seed, dual_stack=plan.dual_stack)
        settings = replace(settings, losses=plan.journal.losses, lacks_revocations=lacks_revocations)
        if relays:  # a broker knows the node by its first address
            settings = replace(settings, ip_versions=())
        core = NodeCore(replace(settings, merges=merges, authenticator=plan.authenticator, relays=relays), parts)
        core.add_plugin_features(plugins.of(FeatureSpec), plugins.find, plan.resolved.services)
        for watch in filter(None, (spec.watch for spec in plugins.of(FeatureSpec))):
            core = watch(core, config)
        return core

    transport = _transports(plan)

    def shown(occurrences: list[Occurrence]) -> None:
        for occurrence in occurrences:
            if type(occurrence.event) is MemberChanged:
                transport.learn(occurrence.event.member)
        on_occurrences(occurrences)

    callers = Callers(plugins.of(CallerSpec), config.hubs.application_networks)
    driver = Driver(make_core, transport, plan.journal, shown, seals_of(config), callers)
    return driver, {plane: Endpoint(plan.host, port) for plane, port in ports.items()}


def _has_peers(config: NodeConfig, records: Mapping[str, tuple[bytes, ...]]) -> bool:
    """True if the configuration or the journals name another node."""
    is_configured = config.node.parent_hub or config.node.stands_by_for or config.federation.seeds
    return bool(is_configured or decode_remembered(records.get(NODE_JOURNAL, ())).has_peers)


def seals_of(config: NodeConfig) -> DatagramCipher | None:
    """Return the configured AEAD cipher of datagrams, or None if the federation has no keys."""
    security = config.security
    if not security.gossip_keys:
        return None
    from mpreg_node.security.datagram_cipher import DatagramCipher  # it loads cryptography, which takes a while

    return DatagramCipher(security.keys(), config.federation.name, optional=security.gossip_keys_optional)


def _transports(plan: Plan) -> Transports:
    relays = [
        Relay(
            chosen.spec.name,
            tuple(tier for tier, each in plan.relays.items() if each == chosen),
            carrier(plan, chosen),
            chosen.options,
        )
        for chosen in {(each.spec.name, each.options): each for each in plan.relays.values()}.values()
    ]
    own = partial(_own_address, plan.config, dual_stack=plan.dual_stack)
    return Transports(carrier(plan, plan.transport), relays, lambda bound: own(bound)["address"])


def carrier(plan: Plan, chosen: Chosen) -> Transport:
    """A transport, which does not listen yet."""
    config, spec = plan.config, chosen.spec
    context = TransportContext(
        node=config.node.id,
        federation=config.federation.name,
        tls=plan.tls if spec.encrypts else None,
        dual_stack=plan.dual_stack,
    )
    with as_plugin_error(chosen):
        made: Transport = spec.create(context, chosen.options)
        return made


def parts_of(resolved: Resolved) -> PartsOf:
    """The strategies with their options bound, as the node takes them."""
    made = {
        tier: PoolBindings(**{family: part_of(it) for family, it in pool.items() if family in PoolBindings._fields})
        for tier, pool in resolved.pools.items()
    }
    return NodeBindings(made, {tier: part_of(pool["balancer"]) for tier, pool in resolved.pools.items()})


def settings_of(
    config: NodeConfig,
    bound: Mapping[Plane, Endpoint],
    records: Mapping[str, tuple[bytes, ...]],
    seed: int,
    *,
    dual_stack: bool = False,
) -> NodeSettings:
    """Return the node's settings. Raises `ConfigError` for an invalid node id."""
    node = config.node
    if not is_id(node.id):
        raise ConfigError(f"expected 1 to 63 letters, digits, '.', '_' or '-', got {node.id!r}", where="node.id")
    return NodeSettings(
        id=node.id,
        federation=config.federation.name,
        tier=node.hub_tier,
        region=node.region,
        started_ms=clock.wall_ms(),
        seed=seed,
        stands_by_for=node.stands_by_for,
        version=__version__,
        records=records,
        default_scope=config.federation.default_scope,
        places_voters=config.federation.voter_placement,
        detects_congestion=config.hubs.detects_congestion,
        application_networks=tuple(config.hubs.application_networks),
        durable=node.data_dir is not None,
        is_new=not config.network.membership_port,
        secured=not config.security.takes_plain,
        has_certificates=config.security.tls_enabled,
        network_is_encrypted=config.security.network_is_encrypted,
        sends_datagrams=config.security.sends_datagrams,
        **_own_address(config, bound, dual_stack=dual_stack),
        **changeable_settings(config),
    )


def _keeps_connections(config: NodeConfig) -> bool:
    return False not in (config.network.connection_pooling, config.transport.options.get("connection_pooling"))


def changeable_settings(config: NodeConfig) -> dict[str, Any]:
    """Those of a node's settings that may change while it runs."""
    node, hubs, authentication = config.node, config.hubs, config.security.authentication
    most = {"global": hubs.max_regional_hubs, "regional": hubs.max_child_hubs, "local": hubs.max_clusters, "cluster": 0}
    return {
        "home_hub": node.parent_hub,
        "home_address": _peer_address(config.peer(node.parent_hub)) if node.parent_hub else None,
        "primary_address": _peer_address(config.peer(node.stands_by_for)) if node.stands_by_for else None,
        "goes_home": node.goes_home,
        "shortcuts": config.network.shortcuts,
        "keeps_connections": _keeps_connections(config),
        "clusters_max": hubs.max_clusters,
        "seeds": tuple(Address(seed.host, membership=seed.port) for seed in config.seeds()),
        "peers": {peer: _peer_address(config.peer(peer)) for peer in config.federation.peers},
        "separate_from": config.federation.separate_from,
        "bootstrap_expect": config.federation.bootstrap_expect or 0,
        "coordinates": node.coordinates,
        "tags": dict(node.tags),
        "capacity": most[node.hub_tier],
        "check_commands": hubs.check_commands,
        "cleanup_ns": ns(config.memory.cleanup_interval),
        "authorization": authorization_of(config),
        "open_to_all": authentication is not None and authentication.method == "none",
        "proposals_max": min(config.memory.max_consensus_proposals or PROPOSALS_MAX, PROPOSALS_MAX),
    }


def _peer_address(peer: Peer) -> Address:
    return Address(
        peer.host, peer.gossip_port, peer.membership_port, peer.consensus_port, peer.routing_port, peer.listen_port
    )


def _own_address(config: NodeConfig, bound: Mapping[Plane, Endpoint], *, dual_stack: bool) -> dict[str, Any]:
    """The settings that say where others reach the node."""
    host, doubt, versions = config.network.advertise_host or config.network.listen_host, "", tuple[int, ...]()
    if host in WILDCARDS:
        host = next(iter(bound.values())).host
    if host in WILDCARDS:
        versions = (4, 6) if dual_stack or host == "::" else (4,)
        host, doubt = guess_address((each for name in _contacts(config) for each in addresses_of(name)), versions)
    ports = {plane: endpoint.port for plane, endpoint in bound.items()}
    address = Address(host, http=config.network.listen_port, **ports)
    return {"address": address, "address_doubt": doubt, "ip_versions": versions}


def _contacts(config: NodeConfig) -> list[str]:
    """Return the first host that this node contacts to join, if there is one."""
    first = config.node.stands_by_for or config.node.parent_hub
    return [config.peer(first).host] if first else [seed.host for seed in config.seeds()[:1]]
