"""The inputs from which a node is built: settings, strategy bindings and persistent state. See `assembly.py`."""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from msgspec import Struct, msgpack

from mpreg_core.api.clusters import Coordinates
from mpreg_core.api.state import Scope
from mpreg_core.contracts.access import Authenticator
from mpreg_core.contracts.members import Address, Member
from mpreg_core.contracts.merge import MergeFunction
from mpreg_core.contracts.outside import CompanionContext, Outside
from mpreg_core.errors import MpregError, PluginLoadError, in_words, place_of
from mpreg_core.ids import Family, NodeId, PoolId, PoolTier, Region, Tier
from mpreg_core.limits import PROPOSALS_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.access.authorization import BUILT_IN, Authorization
from mpreg_node.kernel.journal import decode_last
from mpreg_node.wire.hub_summary import HubSummary


@dataclass(frozen=True, slots=True)
class StrategyBinding:
    """A strategy with its options, chosen for one family of a pool. `create` builds its machine from a context."""

    family: Family
    strategy: str
    protocol: str
    wire: tuple[int, int]
    messages: tuple[type[Struct], ...]
    create: Callable[[Any], Any]
    companion: Callable[[CompanionContext], Awaitable[None]] | None = None
    outside: Callable[[], Outside] | None = None
    options: Struct | None = None  # those that `create` uses, if they are known
    follows_shares: bool = False  # this and the following are as in `BalancerSpec`
    observes_calls: bool = False
    may_refuse: bool = False
    queues_by_caller: bool = False
    uses_affinity: bool = False
    http_headers: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Chosen:
    """A strategy with its decoded options; `source` is its distribution and version."""

    spec: Any
    options: Struct
    source: str


def part_of(chosen: Chosen) -> StrategyBinding:
    """One strategy with its options bound."""
    spec = chosen.spec

    def create(context: Any) -> object:
        with as_plugin_error(chosen):
            return spec.create(context, chosen.options)

    def bound(function: Callable[..., Any] | None) -> Callable[..., Any] | None:
        return None if function is None else lambda *given: function(*given, chosen.options)

    return StrategyBinding(
        family=spec.family,
        strategy=spec.name,
        protocol=spec.protocol or spec.name,
        wire=spec.wire,
        messages=getattr(spec, "messages", ()),
        create=create,
        companion=bound(getattr(spec, "companion", None)),
        outside=bound(getattr(spec, "outside", None)),
        options=chosen.options,
        follows_shares=getattr(spec, "follows_shares", False),
        observes_calls=getattr(spec, "observes_calls", False),
        may_refuse=getattr(spec, "may_refuse", False),
        queues_by_caller=getattr(spec, "queues_by_caller", False),
        uses_affinity=getattr(spec, "uses_affinity", False),
        http_headers=tuple(name.lower() for name in getattr(spec, "http_headers", ())),
    )


@contextmanager
def as_plugin_error(chosen: Chosen) -> Iterator[None]:
    """Attribute an error to the plugin while it creates a strategy, which may import modules."""
    try:
        yield
    except MpregError:
        raise
    except Exception as error:
        text = f"its strategy cannot be created: {in_words(error)} ({place_of(error)})"
        raise PluginLoadError(text, plugin=chosen.spec.name, distribution=chosen.source) from error


class PoolBindings(NamedTuple):
    """The four strategies of a pool. The detector is first, so it watches the pool before anything else runs."""

    failure_detector: StrategyBinding
    gossip: StrategyBinding
    consensus: StrategyBinding
    routing: StrategyBinding


@dataclass(frozen=True, slots=True, eq=False)
class NodeBindings:
    """A `PartsOf` that also has the balancer of each tier. With any other `PartsOf`, a node has the default one."""

    pools: Mapping[PoolTier, PoolBindings]
    balancers: Mapping[PoolTier, StrategyBinding]

    def __call__(self, tier: PoolTier) -> PoolBindings:
        return self.pools[tier]


class FailedMember(Struct, frozen=True, array_like=True):
    """A member that failed in a pool, and when, by the wall clock."""

    pool: PoolId
    since_s: int
    member: Member


class ExpectedHub(Struct, frozen=True, array_like=True):
    """A hub of a pool's roster, as it was last seen. `incarnation` and the wall time `gone_s` are 0 if it ran then."""

    id: NodeId
    tier: Tier
    region: Region
    host: str
    started_ms: int
    incarnation: int = 0
    gone_s: int = 0


class PersistentState(Struct, frozen=True, array_like=True):
    """The record of the node's own journal: the state that survives a restart, beside that of engines and features.

    - `incarnation`: the highest one written. A restart begins above it.
    - `hubs`: the hubs that the node may join.
    - `keys`: pool -> the keys that authenticate its datagrams.
    - `failed`: the members that failed in its pools. Without them, a pool that restarts would miss nobody.
    - `has_peers`: a pool had another member that had not left.
    - `data_scope`: the default scope of a data directory that began in format 1 or 2, or None (`storage/formats.py`).
    - `hub_scope`: the default scope that the node's hub named last, or None.
    - `voters`: pool -> its other voters. One that dies together with this node is never seen to fail.
    - `rosters`: pool -> the hubs that it expects (`roster.py`).
    """

    incarnation: int = 0
    hubs: tuple[HubSummary, ...] = ()
    keys: dict[PoolId, tuple[bytes, ...]] = {}
    failed: tuple[FailedMember, ...] = ()
    has_peers: bool = False
    data_scope: Scope | None = None
    hub_scope: Scope | None = None
    voters: dict[PoolId, tuple[Member, ...]] = {}
    rosters: dict[PoolId, tuple[ExpectedHub, ...]] = {}


_remembered = msgpack.Decoder(PersistentState)


def decode_remembered(records: Sequence[bytes]) -> PersistentState:
    """Decode the node's own journal. Raises `UnreadableRecordError`."""
    without_it = "the node then forgets its peers, the keys of its datagrams and an inherited default scope"
    return decode_last(NODE_JOURNAL, records, _remembered, without_it) or PersistentState()


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeSettings:
    """A node's identity, its position in the federation, and its limits."""

    id: NodeId
    federation: str
    tier: Tier
    region: Region
    address: Address
    started_ms: int  # the wall clock when the process started
    seed: int  # of all random streams
    home_hub: NodeId | None = None  # the configured hub above this node
    home_address: Address | None = None  # where the home hub listens
    goes_home: bool = True  # the node goes back to its home hub when that one returns
    stands_by_for: NodeId | None = None  # this node leads the pool of that hub while that hub is gone
    primary_address: Address | None = None  # where that hub listens
    seeds: tuple[Address, ...] = ()  # other members of the pool above
    coordinates: Coordinates | None = None
    capacity: int = 0  # how many children a hub takes; 0: any number
    clusters_max: int = 0  # how many instances may register with a regional or global hub; 0: any number
    version: str = ""
    tags: dict[str, str] = field(default_factory=dict)
    records: Mapping[str, tuple[bytes, ...]] = field(default_factory=dict)  # the journals that were found, by name
    losses: Mapping[str, str] = field(default_factory=dict)  # journal -> how its files show that it lost records
    durable: bool = True  # the node has a data directory
    is_new: bool = False  # nobody can have known the node before: the system has just chosen its ports
    secured: bool = False  # the transport authenticates the peer of a connection
    has_certificates: bool = False  # clients can use TLS, and the transport requires it from other machines
    network_is_encrypted: bool = True  # by other means than TLS; a simulated network has no wire to tap
    sends_datagrams: bool = True  # false if they would be the only traffic in plain text
    authenticator: Authenticator | None = None  # verifies the tokens of clients
    lacks_revocations: bool = False  # it has yet to learn them from another node, so it takes no credentials
    authorization: Authorization = BUILT_IN
    open_to_all: bool = False  # without an authenticator, take clients of other hosts, too
    check_commands: bool = False  # an instance may be checked by a command on this host
    relays: Mapping[PoolTier, str] = field(
        default_factory=dict
    )  # the pools with a transport of their own, and its name
    merges: Mapping[str, MergeFunction] = field(default_factory=dict)  # the functions of `custom` policies, by name
    cleanup_ns: int = 300 * NS_PER_S  # interval of garbage collection
    proposals_max: int = PROPOSALS_MAX  # how many proposals of this node may be open at once
    bootstrap_expect: int = 0  # how many global hubs must meet before the global pool first decides; 0: not set
    ip_versions: tuple[int, ...] = ()  # if the node chooses its address itself: the versions on which it listens
    address_doubt: str = ""  # why other machines may be unable to use the address that the node chose
    default_scope: Scope | None = None  # as configured
    shortcuts: bool = True  # steady traffic from, through or to this hub may skip hubs
    keeps_connections: bool = True  # the transport does not close a connection after each batch
    places_voters: bool = True  # by failure domain
    detects_congestion: bool = True  # backends without a set limit have a window for slow calls
    application_networks: tuple[str, ...] = ()  # in which proxies of other nodes may connect to its applications
    peers: Mapping[NodeId, Address] = field(default_factory=dict)  # the configured addresses of other nodes
    separate_from: tuple[NodeId, ...] = ()  # hubs that are in another global pool on purpose


PartsOf = Callable[[PoolTier], PoolBindings]
"""Returns the strategies for a pool of a tier."""

NODE_JOURNAL = "node"
