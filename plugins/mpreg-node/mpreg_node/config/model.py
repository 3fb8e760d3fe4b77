"""Configuration schema: one Struct per section, with keys, units, bounds and defaults.

Times are in seconds. The section of a strategy family (gossip, membership, consensus, routing, transport) is a
`Choice`. Its keys beside `strategy` are options of that strategy, and `resolve.py` validates them against its spec.
"""

import base64
from collections.abc import Mapping
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, field, to_builtins
from msgspec.structs import fields, force_setattr

from mpreg_core.api.clusters import Coordinates
from mpreg_core.api.state import Scope
from mpreg_core.ids import PLANE_OF, Family, NodeId, PoolTier, Tier
from mpreg_core.names import Endpoint, stored_tier
from mpreg_node.config.decode import SECRET
from mpreg_node.config.endpoints import parse_endpoint
from mpreg_node.config.problems import Origins, Path, Problem
from mpreg_node.config.redact import redact

SECTION_OF: dict[Family, str] = {"transport": "transport", **PLANE_OF, "balancer": "balancer"}
"""Family -> the section that selects its strategy. The section is named after the family's plane, if it has one."""

DEFAULT_STRATEGIES: dict[Family, str] = {
    "transport": "tcp",
    "gossip": "hybrid",
    "failure_detector": "swim",
    "consensus": "quorum",
    "routing": "hub",
    "balancer": "nearest",
}
"""Family -> the strategy of a pool for which nothing else was chosen."""

Port = Annotated[int, Meta(ge=0, le=65535)]
Seconds = Annotated[float, Meta(gt=0, le=31_536_000)]
Count = Annotated[int, Meta(ge=1, le=1_000_000)]
Host = Annotated[str, Meta(min_length=1, max_length=253, pattern=r"^[^\s/@]+$", description="a host name or address")]
File = Annotated[str, Meta(min_length=1, max_length=4096, description="a path")]
Secret = Annotated[str, Meta(min_length=1, description="a non-empty string", extra=SECRET)]
Revocation = Annotated[str, Meta(pattern=r"^(jti|sub)\x20[\s\S]", description="`jti ID` or `sub NAME`")]
type Options = Mapping[str, object]


class Section(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Base of all sections. Its `repr` is redacted."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}({redact(self)})"


class NodeSection(Section, frozen=True, kw_only=True):
    """Identity, placement and storage of the node.

    - `id`: the node's name, unique in the federation. By default, it is the id that the data directory has
      stored, or else the host's name.
    - `region`: the node's geographic region, such as `eu-west`.
    - `hub_tier`: the node's tier in the hub tree. A `leaf` is no hub. Its earlier name `cluster` works too, and is
      the one in JSON and metrics.
    - `coordinates`: the node's location, as `{latitude: 50.1, longitude: 8.7}`. Requests then prefer near instances.
    - `parent_hub`: the id of the parent hub. By default, the node discovers a hub through `federation.seeds`.
    - `goes_home`: failback: whether the node returns to its parent hub after that has failed and recovered.
    - `stands_by_for`: makes this hub the standby of the hub with this id, which it replaces on failure. Both must be
      global hubs, or regional hubs of one region.
    - `drain_timeout`: how long a graceful shutdown waits for requests in flight, and for new voters to catch up. A
      supervisor must wait longer before it kills the process.
    - `data_dir`: the directory that persists the node's identity, keys, locks and jobs. By default, a hub uses
      systemd's `STATE_DIRECTORY`, or else `mpreg` in `XDG_STATE_HOME` or `~/.local/state`. A leaf has none by default.
    - `storage`: with `memory`, a hub has no data directory, and a restart loses all that only this hub had.
    - `tags`: metadata that other nodes can read. `zone` names its availability zone.
    """

    id: str = ""
    region: str = "default"
    hub_tier: Tier = "cluster"
    coordinates: Coordinates | None = None
    parent_hub: str | None = None
    goes_home: bool = True
    stands_by_for: str | None = None
    drain_timeout: Seconds = 30.0
    data_dir: File | None = None
    storage: Literal["disk", "memory"] = "disk"
    tags: dict[str, str] = {}

    def __post_init__(self) -> None:
        force_setattr(self, "hub_tier", stored_tier(self.hub_tier))


class Peer(Section, frozen=True, kw_only=True):
    """Address of another node. By default, its id is its host name, and it has the default ports.

    If only the host differs, write the host alone: `global-hub: 10.0.0.7`.

    - `host`: a host name or an address.
    - `listen_port`, `gossip_port`, `membership_port`, `consensus_port`, `routing_port`: as in that node's `network`.
    """

    host: Host = "localhost"
    listen_port: Port = 8080
    gossip_port: Port = 8081
    membership_port: Port = 8082
    consensus_port: Port = 8083
    routing_port: Port = 8084


class FederationSection(Section, frozen=True, kw_only=True):
    """The federation that the node joins, and how it finds it.

    - `name`: the federation's name. All its nodes need the same one.
    - `seeds`: seed nodes, as `host:membership_port`. A node without `parent_hub` discovers a hub through them. If a
      name has several addresses, it tries each.
    - `peers`: addresses of other nodes by id: a host, or a host with its ports. A global hub without stored state
      joins the global hubs among these and its seeds, or founds the global pool with a majority of them.
    - `bootstrap_expect`: for global hubs: how many must meet before a new federation commits anything, instead of that
      majority. Give all global hubs the same number. It has no effect once the global pool has voters.
    - `default_scope`: the scope of a key, counter or proposal if the caller names none. Give all nodes the same one.
      If it is not set, a node keeps the default of the release that last wrote its `data_dir`. A new node takes the
      default of the hub that it joins, and a new federation has `federation`.
    - `voter_placement`: whether voters are placed by region and zone. If false, the oldest members vote.
      Give all hubs the same value.
    - `separate_from`: ids of hubs that have this federation's name, and run in another global pool on purpose.
      `mpreg doctor` does not report them as `separate_pools`. This hub does not wait for them, and joins them only
      if they are seeds.
    """

    name: str = "mpreg"
    seeds: tuple[str, ...] = ()
    peers: dict[str, Peer | Host] = {}
    bootstrap_expect: Count | None = None
    default_scope: Scope | None = None
    voter_placement: bool = True
    separate_from: tuple[str, ...] = ()


class NetworkSection(Section, frozen=True, kw_only=True):
    """Listen and advertised addresses. Port 0 picks a free port.

    - `listen_host`: the address on which all ports listen. If it is not set, they listen on IPv4 and IPv6.
    - `advertise_host`: the address at which others reach this node. By default, it is `listen_host`, or this machine's
      address on the route to its hub.
    - `listen_port`: the HTTP API, the health endpoints and the page at `/`. TCP.
    - `gossip_port`: gossip of keys and membership changes. TCP and UDP.
    - `membership_port`: joining and failure detection. TCP and UDP.
    - `consensus_port`: the consensus protocol. TCP and UDP.
    - `routing_port`: requests and messages of nodes and clients. TCP.
    - `shortcuts`: steady traffic goes straight to the hub of its instances. If it is false, no shortcut begins at this
      hub, ends at it or skips it. Its standby hubs still share its traffic.
    - `tcp_nodelay`, `tcp_keepalive`, `connection_pooling`, `max_connections_per_node`, `connection_timeout`: see the
      options of the transport. By default, the transport's own value applies.
    """

    listen_host: Host = "0.0.0.0"
    advertise_host: Host | None = None
    listen_port: Port = 8080
    gossip_port: Port = 8081
    membership_port: Port = 8082
    consensus_port: Port = 8083
    routing_port: Port = 8084
    tcp_nodelay: bool | None = None
    tcp_keepalive: bool | None = None
    connection_pooling: bool | None = None
    max_connections_per_node: Count | None = None
    connection_timeout: Seconds | None = None
    shortcuts: bool = True


class Choice(Struct, frozen=True, kw_only=True):
    """Section of a strategy family. If `strategy` is None, a lower layer selects it.

    `written_for` marks options that were written for another strategy, which a higher layer (environment, flag) then
    overrode. It maps the key to that strategy, or to None for the strategy of a lower layer.
    """

    strategy: str | None = None
    options: Options = {}
    path: Path = ()
    written_for: Mapping[str, str | None] = {}

    def redacted(self) -> object:
        """The section as plain data without secrets."""
        return redact(({"strategy": self.strategy} if self.strategy else {}) | dict(self.options))

    def __repr__(self) -> str:
        return f"Choice({self.redacted()})"


class HubsSection(Section, frozen=True, kw_only=True):
    """Capacity of this hub. A full hub refuses further nodes and instances, and names other hubs.

    Nodes whose own hub is gone or drains do not count. A hub takes at most as many nodes of other hubs as its limit.

    - `max_regional_hubs`: regional hubs under a global hub. Its standby hubs count, too.
    - `max_child_hubs`: local hubs under a regional hub. Its standby hubs count, too.
    - `max_clusters`: nodes under a local hub, and instances that are registered with a hub of any tier.
    - `check_commands`: whether an instance's health check may run a command on this host.
    - `application_networks`: the networks in which this hub may call applications, such as `10.0.0.0/8`. By default, it
      may call all but link-local addresses.
    - `detects_congestion`: whether requests avoid an instance with more slow calls than it is known to run at once. If
      false, load moves them only once it is at a limit.
    """

    max_regional_hubs: Count = 100
    max_child_hubs: Count = 100
    max_clusters: Count = 1000
    check_commands: bool = False
    application_networks: tuple[str, ...] = ()
    detects_congestion: bool = True


class MemorySection(Section, frozen=True, kw_only=True):
    """Memory bounds. By default, the strategy's own value applies.

    - `max_graph_cache_size`: entries in the router's route cache.
    - `max_gossip_messages`: messages that the gossip strategy buffers for members that missed them.
    - `max_consensus_proposals`: proposals of this node that may be in flight at once.
    - `cleanup_interval`: interval of the garbage collection of tombstones, and of members that failed or left long ago.
    """

    max_graph_cache_size: Count | None = None
    max_gossip_messages: Count | None = None
    max_consensus_proposals: Count | None = None
    cleanup_interval: Seconds = 300.0


class PluginsSection(Section, frozen=True, kw_only=True):
    """Plugin loading.

    - `block`: plugins or distributions that are never imported.
    - `require`: distributions that must be installed, as `name>=1.2,<2`. `name==1.2 sha256:...` also pins the hash of
      their files. `mpreg plugins list --no-import` prints this hash. If it differs, the node does not start.
    - `options`: options of services and features of plugins, by name. Strategies have theirs in their
      own sections.
    """

    block: tuple[str, ...] = ()
    require: tuple[str, ...] = ()
    options: dict[str, dict[str, Any]] = {}


class TracingSection(Section, frozen=True, kw_only=True):
    """Distributed tracing of requests, exported by OTLP over HTTP. It needs mpreg's extra `otel`.

    - `enabled`: whether requests are traced.
    - `endpoint`: the collector, as `http://collector:4318`. By default, OTEL_EXPORTER_OTLP_ENDPOINT names it.
    - `sample_ratio`: the fraction of requests beginning at this node that are sampled. OTEL_TRACES_SAMPLER
      overrides it.
    """

    enabled: bool = False
    endpoint: str | None = None
    sample_ratio: Annotated[float, Meta(ge=0, le=1)] = 1.0


class MonitoringSection(Section, frozen=True, kw_only=True):
    """Metrics, health checks and tracing.

    - `metrics_enabled`: whether the node serves metrics.
    - `metrics_port`: the port of the Prometheus endpoint `/metrics`.
    - `health_check_interval`: interval of the node's own health checks. It logs each check that changes. `/health`
      always returns the current state.
    - `tracing`: see below.
    """

    metrics_enabled: bool = True
    metrics_port: Port = 9090
    health_check_interval: Seconds = 30.0
    tracing: TracingSection = TracingSection()


class RecorderSection(Section, frozen=True, kw_only=True):
    """Flight recorder: keeps the node's recent inputs for `mpreg replay`. It needs `mpreg-recorder`.

    - `minutes`: the least time that is retained. 0 disables the recorder.
    - `bytes_max`: the memory bound. Above it, the oldest part is dropped.
    """

    minutes: Annotated[float, Meta(ge=0, le=60)] = 5.0
    bytes_max: Annotated[int, Meta(ge=1_000_000)] = 16_000_000


class LoggingSection(Section, frozen=True, kw_only=True):
    """The log on stderr.

    - `level`: the lowest severity that is logged.
    - `format`: `console` writes lines for people, `json` writes one JSON object a line.
    """

    level: Literal["DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL"] = "INFO"
    format: Literal["console", "json"] = "console"


class AuthenticationSection(Section, frozen=True, kw_only=True):
    """Authentication of API callers. Without this section, a node serves only programs on its own machine.

    - `method`: `jwt` requires a JWT bearer token. `none` accepts everybody. Plugins provide other methods.
    - `options`: the options of a plugin's method. Of the keys below, only the revocations apply to such a method.
    - `secret_key`: the secret that signs tokens, 32 bytes or more. A placeholder is refused.
    - `previous_secret_keys`: secrets that verify tokens and sign none, during a rotation of `secret_key`.
    - `keys_file`: a JSON Web Key Set. Tokens that were signed with one of these public keys are accepted, too.
    - `token_expiry`: the lifetime of the tokens of `mpreg token issue`.
    - `issuer`: the required `iss` claim.
    - `audience`: the value required in the `aud` claim. By default, it is the name of the federation.
    - `revoked_file`: the tokens and clients that are refused, one a line: `jti ID` or `sub NAME`.
    - `revoked`: a list of more such entries. All that follows the first space is the id or the name.
    - `keys_url`: the URL of an identity provider's key set, or of its OpenID Connect discovery document. By default, a
      node without `secret_key` and `keys_file` discovers it from `issuer`, if that is a URL.
    - `keys_refresh_interval`: how often the node fetches the provider's keys. A token with an unknown `kid` also causes
      a fetch.

    If `keys_file` or `revoked_file` changes, the node reads it again.
    """

    method: str = "jwt"
    options: Annotated[dict[str, Any], Meta(extra=SECRET)] = {}
    secret_key: Secret | None = None
    previous_secret_keys: tuple[Secret, ...] = ()
    keys_file: File | None = None
    token_expiry: Seconds = 3600.0
    issuer: str = "mpreg-federation"
    audience: str | None = None
    revoked_file: File | None = None
    revoked: tuple[Revocation, ...] = ()
    keys_url: str | None = None
    keys_refresh_interval: Annotated[float, Meta(ge=1, le=86_400)] = 300.0

    def __post_init__(self) -> None:
        force_setattr(self, "method", self.method.strip().strip("\"'").lower())  # as any other choice of words

    @property
    def provider_url(self) -> str | None:
        """The URL from which the node fetches keys: `keys_url` or the issuer's. None if it fetches none."""
        discovers = not (self.secret_key or self.keys_file) and self.issuer.startswith(("https://", "http://"))
        return self.keys_url or (self.issuer if discovers else None)


class RoleSection(Section, frozen=True, kw_only=True, omit_defaults=True):
    """The grants of one role. What is not granted is refused.

    - `call`, `serve`: patterns of services, in the syntax of topics. `serve` includes registrations and policies.
    - `publish`, `subscribe`: patterns of topics.
    - `read`, `write`: prefixes of keys.
    - `lock`: prefixes of the names of locks, leader elections, semaphores and barriers.
    - `count`: prefixes of counters.
    - `enqueue`, `dequeue`: prefixes of queues.
    - `prioritize`: patterns of services whose requests may have a priority above 0.
    - `addresses`: where its applications may run, such as `10.0.5.0/24`, `127.0.0.1:9000` or `*.blog.internal`. By
      default, at any address that no other role's service has.
    - `models`: the models that it may serve, in which `*` is any text. By default, any that no other role has.
    - `enforce`: replaces `security.authorization.enforce` for this role.
    """

    call: tuple[str, ...] = ()
    serve: tuple[str, ...] = ()
    publish: tuple[str, ...] = ()
    subscribe: tuple[str, ...] = ()
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    lock: tuple[str, ...] = ()
    count: tuple[str, ...] = ()
    enqueue: tuple[str, ...] = ()
    dequeue: tuple[str, ...] = ()
    prioritize: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    models: tuple[str, ...] = ()
    enforce: bool | None = None


class AuthorizationSection(Section, frozen=True, kw_only=True):
    """Role-based access control: maps the role names in tokens to roles.

    - `rbac_enabled`: whether roles are enforced. If false, every token may do everything.
    - `admin_roles`, `operator_roles`, `viewer_roles`: names that tokens may use for this role.
    - `listed_roles_only`: whether only the names that the configuration lists count. If false, `admin`, `operator` and
      `viewer` count too, but never in the token of an identity provider.
    - `roles_claim`: the claim with the role names, or a list of such claims. Dots lead into a nested one, as in
      `realm_access.roles`. By default, it is `roles`, else `role`.
    - `roles`: further roles by name, each with its grants.
    - `enforce`: whether these grants are enforced. If false, such a role may do all that `operator` may, and its
      refusals are only logged and counted.
    """

    rbac_enabled: bool = True
    admin_roles: tuple[str, ...] = ()
    operator_roles: tuple[str, ...] = ()
    viewer_roles: tuple[str, ...] = ()
    listed_roles_only: bool = False
    roles_claim: tuple[str, ...] = ()
    roles: dict[str, RoleSection] = {}
    enforce: bool = True

    def written(self) -> dict[str, Any]:
        """Return it as JSON without defaults. With `listed_roles_only` the lists stay, for nodes of 0.5.0."""
        kept = ("admin_roles", "operator_roles", "viewer_roles") if self.listed_roles_only else ()
        defaults = to_builtins(AuthorizationSection())
        return {key: it for key, it in to_builtins(self).items() if key in kept or it != defaults[key]}

    @property
    def listed(self) -> frozenset[str]:
        """All role names that this section has."""
        return frozenset((*self.admin_roles, *self.operator_roles, *self.viewer_roles, *self.roles))


class SecuritySection(Section, frozen=True, kw_only=True):
    """Encryption and authentication. Without keys or certificates, a node listens on loopback only.

    - `gossip_keys`: the federation's shared keys, from `mpreg keys generate`. They encrypt and authenticate all traffic
      between nodes. The first one is used, and the others are still accepted.
    - `gossip_keys_optional`: whether nodes without a key are also accepted, during the rollout of keys.
    - `tls_enabled`: whether each node has its own certificate, and all ports require TLS from other machines. It needs
      `cert_file`, `key_file` and `ca_file`. Without `gossip_keys`, nodes then use no UDP.
    - `tls_optional`: whether nodes and clients without a certificate are also accepted, during the rollout of
      certificates. If there are `gossip_keys`, a node still needs one.
    - `cert_file`, `key_file`: this node's certificate, and its private key.
    - `ca_file`: the certificate of the CA that signs all certificates of the federation.
    - `crl_file`: the CA's certificate revocation list, from `mpreg tls cert revoke`.
    - `issuer_file`: for global hubs: the certificate and the key of the intermediate CA that renews the nodes'
      certificates. `mpreg init` writes it. The global hubs share the newest one.
    - `strangers_are_nodes`: whether the node accepts unauthenticated peers on other machines, without keys or
      certificates. Then anyone who reaches its ports counts as a node, and can read and change everything.
    - `network_is_encrypted`: whether something else than mpreg, such as a VPN, encrypts all traffic between machines.
      Callers on other machines then need no TLS, even with a token.
    - `authentication`, `authorization`: see below.
    """

    gossip_keys: tuple[Secret, ...] = ()
    gossip_keys_optional: bool = False
    tls_enabled: bool = False
    tls_optional: bool = False
    cert_file: File | None = None
    key_file: File | None = None
    ca_file: File | None = None
    crl_file: File | None = None
    issuer_file: File | None = None
    strangers_are_nodes: bool = False
    network_is_encrypted: bool = False
    authentication: AuthenticationSection | None = None
    authorization: AuthorizationSection | None = None

    def keys(self) -> list[bytes]:
        """The bytes of `gossip_keys`."""
        return [base64.b64decode(key) for key in self.gossip_keys]

    @property
    def takes_plain(self) -> bool:
        """Whether a node needs neither a key nor a certificate."""
        needs_certificate = self.tls_enabled and not self.tls_optional
        needs_key = self.gossip_keys and not self.gossip_keys_optional
        return not (needs_certificate or needs_key)

    @property
    def has_tokens(self) -> bool:
        """Whether callers must authenticate."""
        return self.authentication is not None and self.authentication.method != "none"

    @property
    def takes_plain_callers(self) -> bool:
        """Whether callers on other machines may do without TLS."""
        return self.network_is_encrypted or not (self.has_tokens or (self.tls_enabled and not self.tls_optional))

    @property
    def sends_datagrams(self) -> bool:
        """Whether the node uses UDP. Only a gossip key encrypts that, so a node with TLS alone uses its connections."""
        return not self.tls_enabled or bool(self.gossip_keys and not self.gossip_keys_optional)


class NodeConfig(Section, frozen=True, kw_only=True):
    """A node's whole configuration. `warnings`, `origins` and its `file` are metadata, and are not printed."""

    node: NodeSection = NodeSection()
    federation: FederationSection = FederationSection()
    network: NetworkSection = NetworkSection()
    gossip: Choice = Choice(path=("gossip",))
    membership: Choice = Choice(path=("membership",))
    consensus: Choice = Choice(path=("consensus",))
    routing: Choice = Choice(path=("routing",))
    transport: Choice = Choice(path=("transport",))
    balancer: Choice = Choice(path=("balancer",))
    tiers: dict[PoolTier, dict[Family, Choice]] = {}
    hubs: HubsSection = HubsSection()
    memory: MemorySection = MemorySection()
    plugins: PluginsSection = PluginsSection()
    monitoring: MonitoringSection = MonitoringSection()
    recorder: RecorderSection = RecorderSection()
    logging: LoggingSection = LoggingSection()
    security: SecuritySection = SecuritySection()
    warnings: tuple[Problem, ...] = ()
    origins: Origins = field(default_factory=dict)
    file: str = ""

    def choice(self, family: Family) -> Choice:
        """The section of a family."""
        choice: Choice = getattr(self, SECTION_OF[family])
        return choice

    def peer(self, node: NodeId) -> Peer:
        """Return a node's address from `federation.peers`, else its id as a host name with the default ports."""
        peer = self.federation.peers.get(node, node)
        return Peer(host=peer) if isinstance(peer, str) else peer

    def seeds(self) -> tuple[Endpoint, ...]:
        """The membership endpoints of `federation.seeds`, without this node's own. The port may be left out there."""
        own = (self.network.advertise_host or self.network.listen_host, self.network.membership_port)
        found = (parse_endpoint(seed, Peer().membership_port) for seed in self.federation.seeds)
        return tuple(seed for seed in found if seed != own)

    def redacted(self) -> dict[str, object]:
        """The configuration as plain data, in the shape of the file, without secrets."""
        plain = {name: redact(getattr(self, name)) for name in SECTIONS}
        plain |= {section: self.choice(family).redacted() for family, section in SECTION_OF.items()}
        tiers = self.tiers.items()
        return plain | {"tiers": {tier: {SECTION_OF[f]: c.redacted() for f, c in own.items()} for tier, own in tiers}}

    def __repr__(self) -> str:
        return f"NodeConfig({self.redacted()})"


SECTIONS = tuple(item.name for item in fields(NodeConfig) if item.name not in ("warnings", "origins", "file"))
"""The top-level keys of a configuration file."""
