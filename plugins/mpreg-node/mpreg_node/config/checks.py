"""Validation of rules between keys, and of strings with a format of their own."""

import base64
import binascii
import re
from collections.abc import Callable, Sequence
from ipaddress import ip_network
from math import inf
from urllib.parse import urlsplit

from mpreg_core.errors import ConfigError, did_you_mean
from mpreg_core.limits import TAG_BYTES_MAX, TAGS_MAX
from mpreg_core.names import is_id, is_loopback, tier_name
from mpreg_node.config.decode import Decoder, field_types, shown
from mpreg_node.config.endpoints import is_ipv6, parse_endpoint
from mpreg_node.config.model import AuthenticationSection, NetworkSection, NodeConfig
from mpreg_node.config.problems import ID_FORM, Path, Problem, Report, problem_at
from mpreg_node.config.requirements import parse_requirement
from mpreg_node.config.role_checks import advise_on_roles, check_roles

_GOSSIP_KEY_BYTES = (16, 24, 32)  # AES-128, -192, -256
_TOKEN_KEY_BYTES_MIN = 32
_HANDSHAKE_S_MIN = 0.002
_RETRANSMIT_S = 1.0  # of a SYN: RFC 6298, 2.1
_NOT_IN_A_HOST = re.compile(r"""[$%{}()<>\[\],;#"'`\u2018-\u201e\u200b\ufeff]""")


def check(config: NodeConfig) -> list[Problem]:
    """Return the errors that the type of a single key cannot show."""
    rules = _node, _federation, _hosts, _hubs, _ports, _handshake_time, _security, _provider, _roles, _plugins
    return _found_by((*rules, check_roles), config)


def advise(config: NodeConfig) -> list[Problem]:
    """Return warnings: settings that are suspicious but do not keep a node from running."""
    rules = (
        _hub_to_join,
        _short_timeout,
        _manual_voting,
        _half_secured,
        _outside_roles,
        advise_on_roles,
    )
    return _found_by(rules, config)


def _found_by(rules: Sequence[Callable[[NodeConfig, Report], None]], config: NodeConfig) -> list[Problem]:
    problems: list[Problem] = []

    def report(path: Path, message: str) -> None:
        problems.append(problem_at(path, message, config.origins))

    for rule in rules:
        rule(config, report)
    return problems


def _node(config: NodeConfig, report: Report) -> None:
    node = config.node
    names = {"id": node.id, "region": node.region, "parent_hub": node.parent_hub, "stands_by_for": node.stands_by_for}
    for key, text in names.items():
        if text is not None and not is_id(text):
            report(("node", key), f"{ID_FORM}, got {shown(text, False)}")
    own = f"{shown(node.id, False)}, this node's own ({problem_at(('node', 'id'), '', config.origins)})"
    if node.hub_tier == "global" and node.parent_hub is not None:
        report(("node", "parent_hub"), "a global hub has no parent: remove the key, or choose another hub_tier")
    elif node.parent_hub == node.id:
        report(("node", "parent_hub"), f"expected another node's id, got {own}")
    if node.stands_by_for is not None and node.hub_tier not in ("global", "regional"):
        report(
            ("node", "stands_by_for"),
            f"only a global or regional hub can be a standby, and hub_tier is {tier_name(node.hub_tier)}",
        )
    elif node.stands_by_for == node.id:
        report(("node", "stands_by_for"), f"expected another hub's id, got {own}")
    if node.storage == "memory" and node.data_dir is not None:
        report(("node", "storage"), "a node in memory has no data directory: remove this key, or node.data_dir")
    if len(node.tags) > TAGS_MAX:
        report(("node", "tags"), f"expected at most {TAGS_MAX} tags, got {len(node.tags)}")
    for key, text in node.tags.items():
        if max(len(key.encode()), len(text.encode())) > TAG_BYTES_MAX:
            report(("node", "tags", key), f"expected at most {TAG_BYTES_MAX} bytes for key and for value, got more")
        elif (size := len(key) + len(text)) > TAG_BYTES_MAX:  # other nodes would drop this node's record
            report(("node", "tags", key), f"expected at most {TAG_BYTES_MAX} characters in key and value, got {size}")


def _federation(config: NodeConfig, report: Report) -> None:
    federation = config.federation
    if not is_id(federation.name):
        report(("federation", "name"), f"{ID_FORM}, got {federation.name!r}")
    if federation.bootstrap_expect is not None and config.node.hub_tier != "global":
        tier = tier_name(config.node.hub_tier)
        message = f"only global hubs wait for each other, and hub_tier is {tier}: remove the key"
        report(("federation", "bootstrap_expect"), message)
    for index, seed in enumerate(federation.seeds):
        try:
            if why := _why_no_host(parse_endpoint(seed, 1).host, ""):
                raise ValueError(why)
        except ValueError as error:
            report(("federation", "seeds", index), str(error))
    for index, hub in enumerate(federation.separate_from):
        if not is_id(hub):
            report(("federation", "separate_from", index), f"{ID_FORM} as the hub's id, got {hub!r}")
    for peer_id in federation.peers:
        path = ("federation", "peers", peer_id)
        if not is_id(peer_id):
            report(path, f"{ID_FORM} as the peer's id, got {peer_id!r}")
        if why := _why_no_host(config.peer(peer_id).host, "write {host: ..., membership_port: ...}"):
            report(path, why)


def _hosts(config: NodeConfig, report: Report) -> None:
    for key in ("listen_host", "advertise_host"):
        host = getattr(config.network, key)
        if host is not None and (why := _why_no_host(host, "ports have keys of their own, such as listen_port")):
            report(("network", key), why)


def _why_no_host(host: str, about_ports: str) -> str:
    """Return the error message for a text that cannot be a host name or an address, or an empty text."""
    got = shown(host, False)
    if is_ipv6(host):
        return ""
    if is_ipv6(host.strip("[]")):
        return f"expected an IPv6 address without brackets, got {got}"
    if ":" in host:
        return f"expected a host without a port, got {got}: {about_ports}"
    if _NOT_IN_A_HOST.search(host) or (host.isdigit() and host != "0"):
        return f"expected a host name or address, got {got}" + (": only ${NAME} is expanded" if "$" in host else "")
    return ""


def _hubs(config: NodeConfig, report: Report) -> None:
    for index, text in enumerate(config.hubs.application_networks):
        try:
            ip_network(text)
        except ValueError as error:
            report(("hubs", "application_networks", index), f"expected a network such as 10.0.0.0/8: {error}")


def _ports(config: NodeConfig, report: Report) -> None:
    keys = ("listen_port", "gossip_port", "membership_port", "consensus_port", "routing_port")
    ports = [("network", key, getattr(config.network, key)) for key in keys]
    if config.monitoring.metrics_enabled:
        ports.append(("monitoring", "metrics_port", config.monitoring.metrics_port))
    used: dict[int, str] = {}
    for section, key, port in ports:
        if port and port in used:
            report((section, key), f"expected an unused port, got {port}, which {used[port]} has")
        used.setdefault(port, f"{section}.{key}")


def _connection_timeout(config: NodeConfig) -> tuple[Path, float]:
    """Return the key that sets the timeout of the transport `tcp`, and its seconds; infinity if none does."""
    if config.transport.strategy not in (None, "tcp"):
        return (), inf
    if (option := config.transport.options.get("connection_timeout")) is None:
        return ("network", "connection_timeout"), config.network.connection_timeout or inf
    path = ("transport", "connection_timeout")
    seconds = Decoder(config.origins).value(field_types(NetworkSection)[path[1]], option, path, False)
    return path, seconds if isinstance(seconds, int | float) else inf  # the transport reports an invalid one


def _handshake_time(config: NodeConfig, report: Report) -> None:
    path, seconds = _connection_timeout(config)
    must_join = config.node.parent_hub or config.federation.seeds
    if seconds < _HANDSHAKE_S_MIN and config.security.tls_enabled and must_join:
        report(path, f"expected enough time for a TLS handshake, got {seconds:g} s: set {_RETRANSMIT_S:g} s or more")


def _short_timeout(config: NodeConfig, report: Report) -> None:
    path, seconds = _connection_timeout(config)
    if seconds < _RETRANSMIT_S:
        report(path, f"with {seconds:g} s, one lost packet can end a connection: set {_RETRANSMIT_S:g} s or more")


def _security(config: NodeConfig, report: Report) -> None:
    security = config.security
    for key in ("cert_file", "key_file", "ca_file"):
        if security.tls_enabled and getattr(security, key) is None:
            report(("security", key), "expected a path, because tls_enabled is true")
    if security.issuer_file and config.node.hub_tier != "global":
        report(("security", "issuer_file"), "only a global hub renews certificates: remove the key")
    for index, gossip_key in enumerate(security.gossip_keys):
        try:
            size = len(base64.b64decode(gossip_key, validate=True))
        except binascii.Error, ValueError:
            size = 0
        if size not in _GOSSIP_KEY_BYTES:
            report(("security", "gossip_keys", index), "expected base64 of 16, 24 or 32 bytes, got something else")
    if len(set(security.gossip_keys)) < len(security.gossip_keys):
        report(("security", "gossip_keys"), "expected each key once")
    authentication = security.authentication
    if authentication and authentication.method == "jwt":
        path = ("security", "authentication", "secret_key")
        if not authentication.secret_key and authentication.keys_file is None and authentication.provider_url is None:
            report(path, "expected the key that signs tokens, because method is jwt; or set keys_file or keys_url")
        secrets: dict[Path, str] = {path: authentication.secret_key or ""}
        for index, secret in enumerate(authentication.previous_secret_keys):
            secrets[*path[:2], "previous_secret_keys", index] = secret
        for at, secret in secrets.items():
            if 0 < (size := len(secret.encode())) < _TOKEN_KEY_BYTES_MIN:  # RFC 7518, section 3.2
                report(at, f"expected at least {_TOKEN_KEY_BYTES_MIN} bytes (`openssl rand -base64 32`), got {size}")


def _provider(config: NodeConfig, report: Report) -> None:
    authentication = config.security.authentication
    if authentication is None or authentication.method != "jwt" or authentication.provider_url is None:
        return
    try:
        url = urlsplit(authentication.provider_url)
        is_url = url.scheme in ("https", "http") and bool(url.hostname) and url.port != 0 and url.username is None
    except ValueError:
        is_url = False
    if not is_url:
        got = shown(authentication.provider_url, False)
        report(_provider_key(authentication), f"expected a URL such as https://login.example.com/keys, got {got}")
    elif url.scheme == "http" and not (is_loopback(url.hostname or "") or config.security.network_is_encrypted):
        report(_provider_key(authentication), "expected https, because anyone on the path could replace these keys")


def _provider_key(authentication: AuthenticationSection) -> Path:
    return "security", "authentication", "keys_url" if authentication.keys_url else "issuer"


def _roles(config: NodeConfig, report: Report) -> None:
    roles = config.security.authorization
    if roles is None or not roles.listed_roles_only:
        return
    path = ("security", "authorization", "listed_roles_only")
    if not roles.rbac_enabled:
        report(path, "rbac_enabled is false, so every token has full access: remove one of the two keys")
    elif not roles.listed:
        report(path, "expected a name in roles, admin_roles, operator_roles or viewer_roles, or no token is accepted")


def _plugins(config: NodeConfig, report: Report) -> None:
    for index, text in enumerate(config.plugins.require):
        try:
            parse_requirement(text)
        except ConfigError as error:
            report(("plugins", "require", index), error.message)


def _hub_to_join(config: NodeConfig, report: Report) -> None:
    node, federation = config.node, config.federation
    if node.hub_tier == "global" or federation.seeds:
        return
    if node.parent_hub is None:
        report(
            ("node", "parent_hub"),
            f"a {tier_name(node.hub_tier)} node has no hub to join without this key or federation.seeds",
        )
    elif federation.peers and node.parent_hub not in federation.peers:
        near = did_you_mean(node.parent_hub, list(federation.peers))
        report(("node", "parent_hub"), f"not in federation.peers, so it is resolved as a host name{near}")


def _manual_voting(config: NodeConfig, report: Report) -> None:
    for choice in (config.consensus, *(tier.get("consensus") for tier in config.tiers.values())):
        if choice is not None and choice.options.get("voting") == "manual":
            why = "operators cannot vote on jobs, so queues time out in such a pool: give them the scope of another"
            report((*choice.path, "voting"), why)


def _half_secured(config: NodeConfig, report: Report) -> None:
    security = config.security
    if security.gossip_keys and security.gossip_keys_optional:
        why = "nodes without a key are accepted, too: remove this key as soon as all nodes have gossip_keys"
        report(("security", "gossip_keys_optional"), why)
    if security.tls_enabled and security.tls_optional:
        why = "nodes without a certificate are accepted, too: remove this key as soon as all nodes have one"
        report(("security", "tls_optional"), why)
    if security.cert_file and not security.tls_enabled:
        report(("security", "cert_file"), "the certificate is not used, because tls_enabled is false")
    if security.crl_file and not security.ca_file:
        report(("security", "crl_file"), "has no effect, because no ca_file is set")
    if security.strangers_are_nodes and not security.gossip_keys and not security.tls_enabled:
        why = "anyone who reaches this node's ports counts as a node, and can read and change everything"
        report(("security", "strangers_are_nodes"), why)


def _outside_roles(config: NodeConfig, report: Report) -> None:
    authentication, roles = config.security.authentication, config.security.authorization
    if authentication is None or authentication.method != "jwt":
        return
    if authentication.keys_file is None and authentication.provider_url is None:
        return
    path = ("security", "authentication", "keys_file") if authentication.keys_file else _provider_key(authentication)
    if roles is not None and not roles.rbac_enabled:
        report(path, "every token of this issuer has admin access here: remove rbac_enabled, and list your roles")
    elif roles is None or not roles.listed:
        report(path, "no token of this issuer has a role here: list your roles in security.authorization")
