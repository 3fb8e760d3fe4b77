"""Start-up plan: resolves and validates what a node will run. `mpreg run` and `mpreg validate` both use it."""

import socket
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import cast

import msgspec

from mpreg_core.api.messages import Json
from mpreg_core.contracts.gateway_route import GatewayRouteSpec
from mpreg_core.contracts.service import ServicePlan
from mpreg_core.errors import ConfigError
from mpreg_core.ids import LOWER_POOL, UPPER_POOL, PoolTier, Tier
from mpreg_core.names import Endpoint, is_loopback
from mpreg_core.sockets import reason_of
from mpreg_node.config.load import POOL_TIERS
from mpreg_node.config.model import NodeConfig, SecuritySection
from mpreg_node.config.problems import ConfigProblems, Problem, problem_at
from mpreg_node.features.probes.health import judge
from mpreg_node.kernel.bindings import Chosen
from mpreg_node.observe import otel_variables
from mpreg_node.plugins.registry import Plugins
from mpreg_node.plugins.resolve import Resolved, resolve, resolve_sockets
from mpreg_node.runtime import clock
from mpreg_node.runtime.addresses import is_assigned, loopback
from mpreg_node.security.certificates import Certificates, certificates_of, keys_behind, own_certificate
from mpreg_node.security.methods import authenticator_of
from mpreg_node.security.overlay import overlay
from mpreg_node.security.record import EMPTY, Issuer, SecurityRecord
from mpreg_node.security.tokens import FileAuthenticator
from mpreg_node.storage.group_commit import JournalWriter
from mpreg_node.storage.owner import Owner, check_owner

LOOPBACK_ONLY = "no authentication is configured: the HTTP API listens on loopback only"
NO_KEYS = (
    "no keys are configured: this node talks only to nodes and programs on its own machine; for others, run `mpreg "
    "keys generate` and paste its output into the configuration of every node"
)
NO_HTTP = (
    "nothing serves the HTTP API, which `mpreg members` and most other commands need: install mpreg-admin-http, "
    "or do not block it"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The decisions made before a node binds a port or writes a file. `warnings` do not prevent the start.

    `config` is the `written` configuration with the security record laid over it.
    `host` is where the node listens for other nodes and for clients. `transport` is the one over sockets, and `relays`
    are the other transports, by pool. `listeners` maps each service that is a listener to whether its port is on.
    `at_next_start` is the plan of the whole file, if some of its changes need a restart.
    `dual_stack`: the host `0.0.0.0` stands for the IPv6 addresses, too. `issuer` is from `security.issuer_file`.
    """

    config: NodeConfig
    written: NodeConfig = field(default_factory=NodeConfig)
    host: str
    resolved: Resolved
    transport: Chosen
    relays: Mapping[PoolTier, Chosen]
    tls: Certificates | None
    authenticator: FileAuthenticator | None
    services: ServicePlan
    listeners: Mapping[str, bool] = field(default_factory=dict)
    journal: JournalWriter
    warnings: tuple[Problem, ...]
    at_next_start: Plan | None = None
    dual_stack: bool = False
    issuer: Issuer | None = None


def plan_of(
    config: NodeConfig,
    plugins: Plugins,
    specs: tuple[str, ...] = (),
    *,
    backend: str = "asyncio",
    services: bool = True,
    record: SecurityRecord = EMPTY,
    checks_disk: bool = True,
    checks_owner: bool = False,
    loaded: Plan | None = None,
) -> Plan:
    """Decide what the node runs. `specs` are `--plugins` flags, `backend` is asyncio or trio.

    `loaded` is a running plan of the same file. Its certificates, public keys and revocations stay in use if their
    files cannot be read now. Certificates that are derived from gossip keys stay only while these are the same.

    `checks_owner` is for a start: until then, flags may still change the node's id, tier and region.

    Raises `ConfigProblems` with all that is wrong; `StorageError` if the data directory cannot be used.
    """
    written, config = config, overlay(config, record, clock.wall_ms())
    problems: list[Problem] = []
    tried = partial(_collect_problems, config, problems)
    loaded_tls = loaded.tls if loaded and keys_behind(loaded.config.security) == keys_behind(config.security) else None
    tls = tried(lambda: _or_loaded(partial(certificates_of, config), loaded_tls))
    no_issuer = _missing_issuer(config)
    issuer = (
        None if no_issuer else tried(lambda: _or_loaded(partial(_issuer, config), loaded.issuer if loaded else None))
    )
    authenticator = tried(lambda: _authenticator(config, plugins, loaded))
    service_plan = _service_plan(config, plugins, backend)
    tried(lambda: _check_host(config))
    if is_traced(config):
        tried(_need_exporter)
    tiers = tiers_of(config.node.hub_tier)
    resolved = tried(lambda: resolve(config, plugins, specs, tiers))
    transport, relays = None, dict[PoolTier, Chosen]()
    if resolved is not None:
        chosen = {tier: pool["transport"] for tier, pool in resolved.pools.items()}
        relays = {tier: each for tier, each in chosen.items() if not each.spec.proves_source}
        transport = tried(lambda: _transport(resolved, tiers, config, plugins))
        tried(lambda: check_relays(relays, config.security, backend))
        for name, spec in plugins.services.items():
            if services and spec.check is not None:
                tried(partial(spec.check, service_plan, resolved.services[name]))
    if problems or resolved is None or transport is None:
        raise ConfigProblems(problems)
    folder = Path(config.node.data_dir, config.node.id) if config.node.data_dir else None
    journal = JournalWriter(folder, Owner.of(config))
    if checks_disk:
        journal.check()
    if checks_owner:
        check_owner(config)
    own = own_certificate(tls, clock.wall_ms()) if tls is not None else None
    is_renewed = bool(issuer or record.issuer.certificate)
    late = judge(own) if own is not None and (own.is_overdue or not is_renewed) else None
    listeners = {name: spec.listens(resolved.services[name]) for name, spec in plugins.services.items() if spec.listens}
    http = NO_HTTP if not plugins.services.keys() - listeners.keys() else "" if _is_open(config) else LOOPBACK_ONLY
    is_local = not _has_host(config) and not _may_meet_others(config)
    return Plan(
        config=config,
        written=written,
        host=loopback() if is_local else config.network.listen_host,
        dual_stack=not _has_host(config) and is_assigned("::"),
        resolved=resolved,
        transport=transport,
        relays=relays,
        tls=tls,
        issuer=issuer,
        authenticator=authenticator,
        services=service_plan,
        listeners=listeners,
        journal=journal,
        warnings=(
            *config.warnings,
            *resolved.warnings,
            *no_issuer,
            *(otel_variables.warnings() if is_traced(config) else ()),
            *([problem_at(("security", "cert_file"), late[1], config.origins)] if late else ()),
            *([Problem("", 0, "", NO_KEYS)] if is_local else ()),
            *([Problem("", 0, "", http)] if services and http else ()),
        ),
    )


def _collect_problems[ResultT](
    config: NodeConfig, problems: list[Problem], step: Callable[[], ResultT]
) -> ResultT | None:
    """Return the result of a step. On a configuration error, add it to `problems` with its line and return None."""
    try:
        return step()
    except ConfigProblems as error:
        problems += error.problems
    except ConfigError as error:
        problems.append(problem_at(tuple(error.where.split(".")), error.message, config.origins))
    return None


def _or_loaded[T](load: Callable[[], T | None], loaded: T | None) -> T | None:
    try:
        return load()
    except ConfigError:
        if loaded is None:
            raise
        return loaded


def _authenticator(config: NodeConfig, plugins: Plugins, loaded: Plan | None) -> FileAuthenticator | None:
    try:
        return authenticator_of(config, plugins)
    except ConfigError:
        if loaded is None:
            raise
        return authenticator_of(config, plugins, loaded.authenticator)


def _missing_issuer(config: NodeConfig) -> list[Problem]:
    """Return a warning if the issuer's file does not exist. Any other fault of that file is an error of `_issuer`."""
    if (file := config.security.issuer_file) is not None and config.security.tls_enabled:
        try:
            Path(file).stat()
        except FileNotFoundError:
            why = f"{file} is missing, so certificates are not renewed unless a global hub has the issuer: copy it here"
            return [problem_at(("security", "issuer_file"), why, config.origins)]
        except OSError, ValueError:
            pass
    return []


def _issuer(config: NodeConfig) -> Issuer | None:
    if config.security.issuer_file is None or not config.security.tls_enabled:
        return None
    from mpreg_node.security.issuers import read_issuer  # it loads cryptography, which takes a while

    return read_issuer(config.security.issuer_file)


def is_traced(config: NodeConfig) -> bool:
    """True if the configuration enables tracing, and no standard variable switches it off."""
    return config.monitoring.tracing.enabled and not otel_variables.is_disabled()


def _need_exporter() -> None:
    try:
        import opentelemetry.exporter.otlp.proto.http
        import opentelemetry.sdk.trace  # noqa: F401 - only whether they are there
    except ImportError:
        message = "traces need the extra `otel`: run pip install '.[otel]' in a clone of mpreg, or set this to false"
        raise ConfigError(message, where="monitoring.tracing.enabled") from None
    except ValueError as error:  # the SDK reads some variables when it is imported
        raise ConfigError(f"an OTEL_* variable is wrong: {error}", where="monitoring.tracing") from None


def tiers_of(tier: Tier) -> tuple[PoolTier, ...]:
    """The tiers of the pools that a node of a tier is in, from the lowest up."""
    lower, upper = LOWER_POOL[tier], UPPER_POOL[tier]
    return (lower, upper) if lower is not None else (upper,)


def _transport(resolved: Resolved, tiers: tuple[PoolTier, ...], config: NodeConfig, plugins: Plugins) -> Chosen:
    """The node's one transport over sockets. A hub's two pools share ports and connections, so both need the same."""
    chosen = {tier: pool["transport"] for tier, pool in {**resolved.elsewhere, **resolved.pools}.items()}
    sockets = {tier: each for tier, each in chosen.items() if each.spec.proves_source}
    for lower, upper in pairwise(POOL_TIERS):
        if lower not in sockets or upper not in sockets:
            continue
        first, last = sockets[lower], sockets[upper]
        if (first.spec.name, first.options) != (last.spec.name, last.options):
            raise ConfigError(
                f"a hub has one transport over sockets for all its pools, got {first.spec.name} for {lower} and "
                f"{last.spec.name} for {upper} pools, or other options; choose the same",
                where="tiers",
            )
    own = next((sockets[tier] for tier in reversed(tiers) if tier in sockets), None) or resolve_sockets(config, plugins)
    security = config.security
    if (security.tls_enabled or security.gossip_keys) and not own.spec.encrypts:
        why = f"the transport {own.spec.name} does not encrypt; choose another one, or remove this key"
        raise ConfigError(why, where=f"security.{'tls_enabled' if security.tls_enabled else 'gossip_keys'}")
    return own


def check_relays(relays: Mapping[PoolTier, Chosen], security: SecuritySection, backend: str) -> None:
    """Raise `ConfigError` if a pool's own transport cannot run, or could not authenticate its peers."""
    for tier, chosen in relays.items():
        name, where = chosen.spec.name, f"tiers.{tier}.transport"
        if backend not in chosen.spec.backends:
            raise ConfigError(f"{name} runs on {' or '.join(chosen.spec.backends)} only, not on {backend}", where=where)
        if security.tls_enabled:
            raise ConfigError(
                f"{name} does not support certificates: use security.gossip_keys without tls_enabled", where=where
            )
        if security.gossip_keys_optional or not (security.gossip_keys or security.strangers_are_nodes):
            why = (
                f"{name} needs security.gossip_keys, which must not be optional: anyone who reaches it would be a node"
            )
            raise ConfigError(why, where=where)


def _check_host(config: NodeConfig) -> None:
    """Raise `ConfigError` if the node cannot or may not listen on the configured host. It may ask a name server."""
    host = config.network.listen_host
    try:
        found = socket.getaddrinfo(host or None, 0, type=socket.SOCK_STREAM)
    except (OSError, ValueError) as error:  # ValueError: no host can have this name
        message = f"expected a host name or address of this machine, got {host!r}: {reason_of(error)}"
        raise ConfigError(message, where="network.listen_host") from None
    is_local = all(is_loopback(str(address[0])) for *_, address in found)
    if _has_host(config) and not is_local and not _may_meet_others(config):
        raise ConfigError(
            f"expected a loopback address, because no keys are configured, got {host}: anyone who reaches the ports "
            "would count as a node; paste the output of `mpreg keys generate` into the configuration of every node",
            where="network.listen_host",
        )


def _has_host(config: NodeConfig) -> bool:
    return ("network", "listen_host") in config.origins


def _may_meet_others(config: NodeConfig) -> bool:
    """Return True if the node may listen for other machines: it authenticates peers, or is configured not to."""
    security = config.security
    return bool(security.gossip_keys) or security.tls_enabled or security.strangers_are_nodes


def _service_plan(config: NodeConfig, plugins: Plugins, backend: str) -> ServicePlan:
    host, monitoring = config.network.listen_host if _is_open(config) else loopback(), config.monitoring
    return ServicePlan(
        http=Endpoint(host, config.network.listen_port),
        metrics=Endpoint(host, monitoring.metrics_port) if monitoring.metrics_enabled else None,
        config=cast("Mapping[str, Json]", msgspec.to_builtins(config.redacted())),
        authenticated=config.security.has_tokens,  # also if its key is missing
        backend=backend,
        gateway_routes={spec.name: spec for spec in plugins.of(GatewayRouteSpec)},
    )


def _is_open(config: NodeConfig) -> bool:
    """True if services listen as configured. If no host was given and nobody has to show a token, it is loopback."""
    return _has_host(config) or config.security.authentication is not None
