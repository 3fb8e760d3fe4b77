"""Other values for each setting of the node and its plugins, and their packing into few configurations.

The schema gives the values of a flag, an enumeration and a bounded number. Any other setting must be in `EXAMPLES`.
A name is a key of the configuration; a strategy's option is `SECTION:STRATEGY.OPTION`. The test sets the variables.
"""

from functools import cache
from typing import Any, NamedTuple

from msgspec import inspect, structs
from seeds import IS_DEEP

from mpreg_node.config.model import SECTION_OF, SECTIONS, NodeConfig
from mpreg_node.features.spec import FeatureSpec
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.resolve import HANDED_ON

SMALLEST, LARGEST = 0.001, 2**40
"""For a number that must be above 0, and for one without an upper bound."""

AUTHN, AUTHZ, OPTIONS = "security.authentication", "security.authorization", "plugins.options"

IN_EACH = {
    *(f"node.{key}" for key in ("id", "region", "hub_tier", "parent_hub", "stands_by_for", "data_dir", "storage")),
    *(f"network.{plane}_port" for plane in ("listen", "gossip", "membership", "consensus", "routing")),
    *(f"security.{key}" for key in ("tls_enabled", "cert_file", "key_file", "ca_file", "issuer_file")),
    *(f"{OPTIONS}.{service}.port" for service in ("consul", "dns", "gateway")),
    *("federation.name", "federation.peers", "federation.seeds", "federation.bootstrap_expect"),
    *("monitoring.metrics_port", f"{AUTHN}.secret_key"),
}
"""The settings that make up the federation. The test gives them other values than their defaults in each run."""

ETCD_LOGIN = {"endpoints": ["${ETCD_LOGIN}"], "username": "root", "password_file": "${FOLDER}/password"}
CERTIFIED = {"ca_file": "${CA}", "cert_file": "${CERT}", "key_file": "${KEY}"}
SERVERS = {
    "consensus:etcd": [{"endpoints": ["${ETCD_TLS}"], **CERTIFIED}, ETCD_LOGIN],
    "transport:nats": [
        {"servers": ["${NATS_TLS}"], "token": "secret", **CERTIFIED},
        {"servers": ["${NATS_NKEY}"], "nkey_file": "${FOLDER}/node.nk"},
        {"servers": ["${NATS_ACCOUNTS}"], "credentials_file": "${FOLDER}/node.creds"},
    ],
}
"""The options that go with each server of the test."""

EXAMPLES: dict[str, list[Any]] = {
    "node.coordinates": [{"latitude": -90, "longitude": -180}, {"latitude": 90, "longitude": 180}],
    "node.tags": [{"zone": "a", "rack": "é 12"}],
    "federation.separate_from": [["another-hub"]],
    "network.listen_host": ["127.0.0.1", "localhost"],
    "network.advertise_host": ["localhost", "127.0.0.1"],
    "tiers": [{"local": {"gossip": {"strategy": "plumtree"}, "routing": {"strategy": "graph"}}}],
    "hubs.max_regional_hubs": [2, 1_000_000],  # the standby counts
    "hubs.application_networks": [["127.0.0.0/8", "::1/128"]],
    "plugins.block": [["mpreg-recorder"]],
    "plugins.require": [["mpreg-queues>=0.1"]],
    "monitoring.tracing.endpoint": ["${COLLECTOR}"],
    "security.gossip_keys": [["A" * 22 + "==", "b" * 32]],
    "security.crl_file": ["${FOLDER}/revoked.pem"],
    f"{AUTHN}.keys_file": ["${FOLDER}/keys.json"],
    f"{AUTHN}.keys_url": ["${ISSUER}/keys"],
    f"{AUTHN}.issuer": ["${ISSUER}", "another"],
    f"{AUTHN}.audience": ["api://shop"],
    f"{AUTHN}.revoked_file": ["${FOLDER}/revoked.txt"],
    f"{AUTHN}.method": ["none"],
    f"{AUTHN}.options": [{}],  # the built-in methods have none
    f"{AUTHN}.revoked": [["sub nobody", "jti 1"]],
    f"{AUTHN}.previous_secret_keys": [["9f3b7c1d" * 4]],
    f"{AUTHZ}.admin_roles": [["root"]],
    f"{AUTHZ}.operator_roles": [["ops", "dev"], []],
    f"{AUTHZ}.viewer_roles": [["staff"], []],
    f"{AUTHZ}.roles_claim": [["realm_access.roles"]],
    f"{AUTHZ}.roles": [{"team": {"call": ["pay.#"], "read": ["pay/"]}}],
    "consensus:etcd.prefix": ["/other/place"],
    "transport:nats.prefix": ["x" * 64],
    f"{OPTIONS}.admin-http.audit_file": ["${FOLDER}/audit.jsonl"],
    f"{OPTIONS}.admin-http.allowed_hosts": [["proxy.test:8443"]],
    f"{OPTIONS}.admin-http.allowed_origins": [["https://shop.test"], ["*"]],
    f"{OPTIONS}.admin-http.path_prefix": ["/mpreg", "/"],
    f"{OPTIONS}.backup.directory": ["${FOLDER}/backups"],
    f"{OPTIONS}.consul.host": ["127.0.0.1"],
    f"{OPTIONS}.dns.host": ["127.0.0.1"],
    f"{OPTIONS}.dns.allow": [["10.0.0.0/8"]],
    f"{OPTIONS}.dns.domain": ["consul", "sd.example.test"],
    f"{OPTIONS}.dns.ttl": [1, 86_400],
    f"{OPTIONS}.gateway.host": ["127.0.0.1"],
    f"{OPTIONS}.gateway.trusted_proxies": [["127.0.0.1", "::1/128"]],
    f"{OPTIONS}.gateway.routes": [["host", "openai", "path"]],
    f"{OPTIONS}.gateway.keep_alive": [SMALLEST, 300],
    "transport:tcp.connection_timeout": [1, 3600],  # `validate` objects to less
    # These limit the user's own work, so the low value is one that the workload fits.
    f"{OPTIONS}.gateway.timeout": [3, 86_400],
    f"{OPTIONS}.gateway.idle_timeout": [1, 86_400],
    f"{OPTIONS}.queues.max_bytes": [4096, LARGEST],
    f"{OPTIONS}.queues.max_age": [2, 31_536_000],
    f"{AUTHN}.token_expiry": [120, 31_536_000],
}

LOWEST_SHARED = {
    "membership:phi.acceptable_pause": 1,
    "membership:phi.probe_interval": 0.2,
    "membership:swim.probe_timeout": 0.2,
    "consensus:quorum.retry_interval": 0.05,
    "consensus:etcd.timeout": 1,
    "consensus:raft.election_timeout": 0.4,
    "membership:phi.suspicion_timeout": 3,
    "membership:swim.suspicion_timeout": 3,
    "memory.cleanup_interval": 0.1,
    "monitoring.health_check_interval": 0.1,
    "routing:graph.refresh_interval": 0.5,
}
"""Timeouts that must exceed the machine's pauses, and intervals that can take a core. MPREG_DEEP uses their bounds."""

HIGHEST_SHARED = {
    "consensus:quorum.retry_interval": 2,
    "consensus:raft.election_timeout": 5,
    "consensus:raft.heartbeat_interval": 2,
    "gossip:hybrid.interval": 3,
    "gossip:plumtree.graft_timeout": 2,
    "gossip:plumtree.interval": 3,
    "routing:graph.update_interval": 3,
}
"""Times for which the workload may have to wait. MPREG_DEEP uses their bounds."""

AT_MOST = [
    *((f"routing:{name}.eject_time", f"routing:{name}.eject_time_max", 1) for name in ("hub", "graph")),
    *((f"membership:{name}.probe_interval", f"membership:{name}.suspicion_timeout", 1) for name in ("swim", "phi")),
    ("routing:graph.update_interval", "routing:graph.refresh_interval", 1),
    ("consensus:raft.heartbeat_interval", "consensus:raft.election_timeout", 2),
]
"""Pairs of which the first, times a factor, must not exceed the second. They go to their bounds together."""

NEEDS: dict[str, dict[str, Any]] = {
    "monitoring.tracing.": {"monitoring.tracing.enabled": True, "monitoring.tracing.endpoint": "${COLLECTOR}"},
    f"{AUTHN}.keys_refresh_interval": {f"{AUTHN}.keys_url": "${ISSUER}/keys"},
    f"{AUTHZ}.listed_roles_only": {f"{AUTHZ}.admin_roles": ["root"]},
    f"{OPTIONS}.admin-http.allowed_hosts": {f"{AUTHN}.method": "jwt"},
    AUTHZ: {f"{AUTHZ}.rbac_enabled": True, f"{AUTHN}.method": "jwt"},
    AUTHN: {f"{AUTHN}.method": "jwt"},
    "transport:nats": {"security.tls_enabled": False},  # it has keys and tokens, but takes no certificates of nodes
    **{name: {"security.tls_enabled": True} for name in ("security.tls", "security.crl", f"{OPTIONS}.admin-http.tls")},
    "consensus:quorum.voting": {"consensus.voters_max": 99},  # so that several operators vote
    f"{OPTIONS}.backup.": {f"{OPTIONS}.backup.directory": "${FOLDER}/backups"},
    "recorder.": {"plugins.block": []},
    "recorder.bytes_max": {"recorder.minutes": 60},
}
"""The settings without which those with this prefix are refused, or have no effect."""


class Case(NamedTuple):
    """One value of one setting. `keys` has it by its dotted path, with all that it needs."""

    name: str
    value: Any
    keys: dict[str, Any]

    def __str__(self):
        return f"{self.name}={self.value}"


@cache
def schema():
    """All settings: name -> field."""
    plugins, found = load_plugins(), {}

    def add(name, field):
        if isinstance(kind := _bare(field.type), inspect.StructType) and name not in EXAMPLES:
            add_all(name, kind.cls)
        elif name != OPTIONS:
            found[name] = field

    def add_all(prefix, options):
        for field in inspect.type_info(options).fields:
            add(f"{prefix}.{field.name}", field)

    for section in structs.fields(NodeConfig):
        if section.name in EXAMPLES:
            found[section.name] = None
        elif section.name in SECTIONS and section.name not in SECTION_OF.values():
            add_all(section.name, section.type)
    seen = set()
    for (family, name), strategy in sorted(plugins.strategies.items()):
        found[f"{SECTION_OF[family]}:{name}.strategy"] = None
        if strategy.spec.options not in seen:  # variants of one strategy share their options
            seen.add(strategy.spec.options)
            add_all(f"{SECTION_OF[family]}:{name}", strategy.spec.options)
    for spec in sorted((*plugins.services.values(), *plugins.of(FeatureSpec)), key=lambda spec: spec.name):
        if spec.options:
            add_all(f"{OPTIONS}.{spec.name}", spec.options)
    return found


def _bare(kind):
    if isinstance(kind, inspect.UnionType):
        return _bare(kind.types[0])
    return _bare(kind.type) if isinstance(kind, inspect.Metadata) else kind


def values_of(name):
    """Other values for a setting, the lowest first. Empty if neither the schema nor this file has any."""
    owner, _, option = name.rpartition(".")
    if name in EXAMPLES:
        return EXAMPLES[name]
    if option == "strategy":
        return [owner.partition(":")[2]]
    if given := [server[option] for server in SERVERS.get(owner, ()) if option in server]:
        return given
    field = schema()[name]
    match _bare(field.type):
        case inspect.BoolType():
            return [value for value in (False, True) if value != field.default]
        case inspect.LiteralType(values=values):
            return [value for value in values if value != field.default]
        case inspect.IntType() | inspect.FloatType() as number if (number.ge, number.gt) != (None, None):
            low = number.ge if number.gt is None else number.gt + SMALLEST
            high = number.le or LARGEST
            return [low, high] if IS_DEEP else [LOWEST_SHARED.get(name, low), HIGHEST_SHARED.get(name, high)]
    return []


def _path(name):
    section, _, rest = name.partition(":")
    return f"{section}.{rest.partition('.')[2]}" if rest else name


def _case(name, index, value):
    keys = {key: it for prefix, needs in NEEDS.items() if name.startswith(prefix) for key, it in needs.items()}
    owner, _, option = name.rpartition(".")
    section, _, strategy = owner.partition(":")
    if strategy:
        keys[f"{section}.strategy"] = strategy
    if servers := SERVERS.get(owner):
        server = next((each for each in servers if each.get(option) == value), servers[index % len(servers)])
        keys |= {f"{section}.{key}": it for key, it in server.items()}
    keys[_path(name)] = value
    for first, second, factor in AT_MOST:
        if name in (first, second):
            low = values_of(first)[index]
            keys |= {_path(first): low, _path(second): max(values_of(second)[index], factor * low)}
    return Case(name, keys[_path(name)], keys)


@cache
def cases():
    """Each value of each setting. A key that is handed on to a strategy has the values of that strategy's option."""
    handed_on = {f"{section}.{key}": (SECTION_OF[family], option) for section, key, family, option in HANDED_ON}
    names = [name for name in schema() if name not in IN_EACH and name not in handed_on]
    found = [_case(name, *each) for name in names for each in enumerate(values_of(name))]
    for name, (section, option) in handed_on.items():
        path = f"{section}.{option}"
        same = [case for case in found if _path(case.name) == path][-2:][0]
        found.append(Case(name, same.value, same.keys | {name: same.value, path: None}))  # the option would override it
    return found


def packed(some):
    """Merge cases into few sets of keys. Most join the first two, which have TLS."""
    merged = []
    for case in sorted(
        some, key=lambda case: (case.name.endswith(".strategy"), ":" not in case.name, "nats" in case.name)
    ):
        fitting = [keys for keys in merged if all(keys.get(key, it) == it for key, it in case.keys.items())]
        if fitting:
            fitting[0].update(case.keys)
        else:
            merged.append(dict(case.keys))
    return merged
