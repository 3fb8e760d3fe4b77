"""Configuration reload: which keys take effect at once, and which need a restart."""

import socket
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from math import inf
from typing import Any

from msgspec import structs

from mpreg_core.api.identity import ROLES
from mpreg_core.ids import Family
from mpreg_core.sockets import reason_of
from mpreg_node.assembly import changeable_settings, parts_of, seals_of
from mpreg_node.config.model import SECTION_OF, AuthorizationSection, NodeConfig
from mpreg_node.config.problems import ROLES_PATH, ConfigProblems, Origins, Path, Problem, dotted, problem_at
from mpreg_node.config.values import differing
from mpreg_node.kernel.bindings import part_of
from mpreg_node.plan import Plan
from mpreg_node.plugins.resolve import HANDED_ON
from mpreg_node.runtime.driver import Driver
from mpreg_node.security.secret_ids import secret_id

KNOWN = "other nodes know this node by it"
OPEN = "its ports are open"
JOURNAL = "its journal is open"
LOADED = "plugins are loaded once"
PROMISED = "the consensus engine must keep its promises to the other voters"
INCOMPATIBLE = "the other members of the pool would not understand the new strategy"
CONNECTED = "connections that are open would stay as they are"
MADE = "it is read when the node starts"
WITH_TIER = "it does not fit the tier that the node keeps until then"
LOGS = "the program that embeds this node configures logging"

FIXED: Mapping[str, str] = {
    **dict.fromkeys(("node.id", "node.region", "node.hub_tier", "node.stands_by_for", "federation.name"), KNOWN),
    **dict.fromkeys(("node.data_dir", "node.storage"), JOURNAL),
    **dict.fromkeys(("network.listen_host", "network.listen_port", "network.gossip_port"), OPEN),
    **dict.fromkeys(("network.membership_port", "network.consensus_port", "network.routing_port"), OPEN),
    "network.advertise_host": KNOWN,
    **dict.fromkeys(("hubs.application_networks", "federation.voter_placement"), MADE),
    "hubs.detects_congestion": MADE,
    "federation.default_scope": CONNECTED,
    **dict.fromkeys(("plugins.block", "plugins.require"), LOADED),
    "monitoring.tracing": MADE,
    **dict.fromkeys(("recorder.minutes", "recorder.bytes_max"), MADE),
    **dict.fromkeys(("security.tls_enabled", "security.tls_optional"), CONNECTED),
    **dict.fromkeys(("security.gossip_keys_optional", "security.strangers_are_nodes"), CONNECTED),
    "security.network_is_encrypted": CONNECTED,
}
"""Key -> why only a restart can change it. All other keys take effect at once, but for those in `_why_fixed`."""

REVOKED: Path = ("security", "authentication", "revoked")
DEFENCES: tuple[Path, ...] = (
    REVOKED,
    ("security", "authentication"),
    *(("security", "authentication", key) for key in ("audience", "revoked_file")),
    ("security", "authorization"),
    ("security", "authorization", "listed_roles_only"),
    ("security", "crl_file"),
)
"""Without one of these keys a node admits more callers. A file that is cut off lacks them, so a reload needs them."""

MACHINES: tuple[Family, ...] = ("failure_detector", "gossip", "routing")
"""Families whose machine may be rebuilt at any time. A consensus engine must keep its promises."""

_TO_TRANSPORT = frozenset((section, key) for section, key, family, _ in HANDED_ON if family == "transport")


def require_defences(before: NodeConfig, after: NodeConfig) -> None:
    """Raise `ConfigProblems` if a file that is read again has lost a defence. `false` and `[]` turn one off."""
    limits = (
        (*ROLES_PATH, role, key) for role in _value_at(after, ROLES_PATH) or () for key in ("addresses", "models")
    )
    for path in (*DEFENCES, *limits):
        old, new = _value_at(before, path), _value_at(after, path)
        if old and not new and (new is None or path not in after.origins):
            why = "is gone, so the file may be cut off: write it again, or restart the node to do without this key"
            raise ConfigProblems([Problem(after.file, 0, dotted(path), why)])
    old, new = (_value_at(it, REVOKED) or () for it in (before, after))
    if old and new and old[-1] not in new and _ends_file(after.origins, (*REVOKED, len(new) - 1)):
        why = "has lost its last entries, so the file may be cut off: write the list on one line, in [brackets]"
        raise ConfigProblems([problem_at(REVOKED, why, after.origins)])


def _ends_file(origins: Origins, path: Path) -> bool:
    """True if a value has the last line of its file to itself."""
    own = origins.get(path)
    return own is not None and all(
        it.line < own.line for at, it in origins.items() if at != path and it.file == own.file
    )


def _value_at(section: Any, path: Path) -> Any:
    for key in path:
        section = section.get(key) if isinstance(section, Mapping) else getattr(section, str(key), None)
    return section


def waiting(driver: Driver, before: Plan, after: Plan, *, owns_log: bool) -> dict[Path, str]:
    """Return the changed keys that need a restart, each with the reason. Changes nothing.

    `owns_log`: the node configures the log of the process. If `after` has another tier, only shared pools are compared.
    """
    reasons = {path: _why_fixed(driver, before, after, path) for path in differing(before.config, after.config)}
    if not owns_log:
        reasons |= {path: LOGS for path in reasons if path[0] == "logging"}
    return {path: reason for path, reason in reasons.items() if reason}


def _why_fixed(driver: Driver, before: Plan, after: Plan, path: Path) -> str:
    """Return why a key cannot change while the node runs, or an empty string."""
    section = path[2] if path[0] == "tiers" else path[0]
    swapped = driver.core.state.swapped  # these run what their pool has decided, whatever the configuration says
    if section == "transport" or path in _TO_TRANSPORT:
        old, new = before.transport, after.transport
        can_change = old.options == new.options or hasattr(driver.transport, "change")
        is_same = all(
            before.relays.get(tier) == after.relays.get(tier) or (tier, "transport") in swapped
            for tier in before.resolved.pools
        )
        return "" if can_change and old.spec is new.spec and is_same else OPEN
    family = next((family for family, name in SECTION_OF.items() if name == section), None)
    if family == "balancer":  # it has no protocol
        return ""
    if family is not None:
        pools = [
            (pool[family], after.resolved.pools[tier][family])
            for tier, pool in before.resolved.pools.items()
            if tier in after.resolved.pools and (tier, family) not in swapped
        ]
        if family == "consensus":
            return PROMISED if any(old != new for old, new in pools) else ""
        speaks = [(old.spec.protocol or old.spec.name, new.spec.protocol or new.spec.name) for old, new in pools]
        return INCOMPATIBLE if any(old != new for old, new in speaks) else ""
    if path[:2] == ("security", "gossip_keys"):
        is_switch = bool(before.config.security.gossip_keys) != bool(after.config.security.gossip_keys)
        return CONNECTED if is_switch else ""
    return FIXED.get(f"{section}.{path[1]}", "")


def waiting_with_tier(before: NodeConfig, after: NodeConfig, problems: Iterable[Problem]) -> dict[Path, str]:
    """Return the changed keys that have one of the `problems` while a new tier waits, each with the reason."""
    if before.node.hub_tier == after.node.hub_tier:
        return {}
    wrong = {problem.path for problem in problems}
    return {path: WITH_TIER for path in differing(before, after) if dotted(path) in wrong}


def applied_in_part(driver: Driver, plan: Plan) -> dict[str, str]:
    """Return the keys of the running plan that take their full effect only after a restart, each with the reason."""
    state = driver.core.state
    for stack in state.stacks.values():
        if (stack.tier, "consensus") not in state.swapped:
            most = getattr(stack.consensus.part.options, "max_proposals", inf)
            if getattr(plan.resolved.pools[stack.tier]["consensus"].options, "max_proposals", 0) > most:
                return {"memory.max_consensus_proposals": f"the consensus engine has started with at most {most}"}
    return {}


def refusals(config: NodeConfig, reasons: Mapping[Path, str]) -> list[Problem]:
    """The problems of a configuration that shall take effect as a whole."""
    text = "only a restart of the node can change this: "
    return [problem_at(path, text + reason, config.origins) for path, reason in reasons.items()]


def change(driver: Driver, before: Plan, after: Plan) -> None:
    """Apply the plan `after` to the running node. None of its changes may need a restart.

    Raises `ConfigProblems`, and changes nothing, if the new port for metrics is taken.
    """
    if problems := [*_taken_port(before, after)]:
        raise ConfigProblems(problems)
    if before.transport.options != after.transport.options:
        driver.transport.change(after.transport.options)
    if before.config.security.gossip_keys != after.config.security.gossip_keys:
        driver.seals = seals_of(after.config)
    if before.tls is not None and after.tls is not None:
        before.tls.become(after.tls)
    with driver.step() as core:
        state = core.state
        record = state.own_record(state.upper)
        state.settings = replace(state.settings, authenticator=after.authenticator, **changeable_settings(after.config))
        core.failback.reschedule()  # `parent_hub` and `goes_home` decide its deadline
        if set(after.config.seeds()) - set(before.config.seeds()):
            core.joining.hurry()  # a global hub without seeds has no attempt due
        core.clients.reauthorize()
        if _credentials(before) != _credentials(after):
            core.clients.reauthenticate()
        elif dropped := _secrets(before) - _secrets(after):
            core.clients.reauthenticate(tuple(sorted(map(secret_id, dropped))))
        state.parts_of = parts_of(after.resolved)
        core.balancers.refresh()
        for tier, strategies in after.resolved.pools.items():
            for family in MACHINES:
                if strategies[family] != before.resolved.pools[tier][family]:
                    state.change(tier, part_of(strategies[family]))
        if state.own_record(state.upper) != record:
            state.announce()
        state.review_by(state.now_ns)


def moves_services(before: Plan, after: Plan) -> bool:
    """True if the HTTP API and other services must restart, because their address or authentication has changed."""
    if _credentials(before) != _credentials(after):
        return True
    new = after.config.security  # gossip keys are of nodes alone, and services follow the roles as they run
    security = structs.replace(
        before.config.security,
        gossip_keys=new.gossip_keys,
        authentication=new.authentication,
        authorization=new.authorization,
    )
    secured = security, before.services.http, before.services.metrics
    has_moved = secured != (after.config.security, after.services.http, after.services.metrics)
    return has_moved or not changed_services(before, after) <= after.listeners.keys()


def _credentials(plan: Plan) -> object:
    """The settings that turn a token into an identity. Open connections have the identities from before a change.

    Secrets and revocations are left out, because each open connection is checked against them.
    """
    settings, roles = plan.config.security.authentication, plan.config.security.authorization
    if settings is not None:
        url = settings.provider_url  # it depends on whether there is a secret
        settings = structs.replace(settings, secret_key=None, previous_secret_keys=(), revoked=(), keys_url=url)
    roles = roles or AuthorizationSection()
    has_provider = settings is not None and bool(settings.keys_file or settings.keys_url)
    return settings, roles.roles_claim, has_provider and roles.listed.intersection(ROLES)


def _secrets(plan: Plan) -> set[str]:
    """The secrets that verify tokens."""
    settings = plan.config.security.authentication
    return {each for each in (settings.secret_key, *settings.previous_secret_keys) if each} if settings else set()


def changed_services(before: Plan, after: Plan) -> set[str]:
    """Return the services whose options differ."""
    return {name for name, options in after.resolved.services.items() if before.resolved.services.get(name) != options}


def _taken_port(before: Plan, after: Plan) -> Iterator[Problem]:
    """Return the new metrics port if it is in use, because the services could not restart on it."""
    old, new = before.services.metrics, after.services.metrics
    if new is None or (old is not None and old.port == new.port):
        return
    try:
        socket.create_server(new, family=socket.AF_INET6 if ":" in new.host else socket.AF_INET).close()
    except OSError as error:
        message = f"cannot listen on {new}: {reason_of(error)}; choose another port"
        yield problem_at(("monitoring", "metrics_port"), message, after.config.origins)
