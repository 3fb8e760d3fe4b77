"""Specs, by which a plugin describes a strategy so that a deployment can choose it by name; and the strategies'
contexts.

A machine gets a narrow, frozen context and no host object, so it cannot bypass the contract.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import KW_ONLY, dataclass, field
from random import Random
from typing import Any, ClassVar

from msgspec import Struct

from mpreg_core.api.headers import check_headers
from mpreg_core.contracts.balancer import Balancer, BalancerContext
from mpreg_core.contracts.consensus import ConsensusEngine
from mpreg_core.contracts.events import Closed, Decided
from mpreg_core.contracts.failure_detector import FailureDetector
from mpreg_core.contracts.gossip import GossipStrategy, Replica
from mpreg_core.contracts.members import Member
from mpreg_core.contracts.outside import CompanionContext, Outside
from mpreg_core.contracts.router import Router
from mpreg_core.contracts.transport import Transport, TransportContext
from mpreg_core.errors import InvalidInputError
from mpreg_core.ids import Family, PoolId, PoolTier

API_MINOR = 0
"""The minor version of this contract; its major is in the entry-point group `mpreg.v1`."""


@dataclass(frozen=True, slots=True)
class StrategyContext:
    """The context of a machine: its node and its pool.

    - `me`: this node's own record, as it is now. Later versions come by `on_members`.
    - `pool`, `tier`: the pool that the machine works for.
    - `rng`: the machine's own random numbers. What one strategy draws never changes what another one draws.
    - `now_ns`: the time now.
    - `federation`: the federation's name. If the strategy stores something in an outside system, put this name into the
      keys: two federations may share that system.
    """

    me: Member
    pool: PoolId
    tier: PoolTier
    rng: Random
    now_ns: int
    _: KW_ONLY
    federation: str = ""


@dataclass(frozen=True, slots=True)
class GossipContext(StrategyContext):
    """A gossip strategy's context. `replica` helps to filter duplicates and to repair what is missing.

    `is_expected(key)` is true while this node gets such items in bulk another way, as when its consensus engine catches
    up. A large repair of them should wait, or they cross the link twice.
    """

    replica: Replica
    is_expected: Callable[[str], bool] = field(default=lambda key: False, kw_only=True, compare=False, repr=False)


@dataclass(frozen=True, slots=True)
class ConsensusContext(StrategyContext):
    """A consensus engine's context. It adds the engine's journal, and read access to the decided values.

    - `records`: the durable records, in order. If there was a checkpoint, it is the first.
    - `capture()`: the application's state after all decisions emitted so far, for a checkpoint. Another member gets it
      back as `SnapshotInstalled`.
    - `follows`: how the pool's engine before this one ended. Its `voters` bootstrap this one together. If this member
      `forgot` (lost its state), it must not vote before it has recovered it.
    - `decided`: what the engine before had decided. Without `records`, start from it, and do not emit it again. None:
      this member must get it from the others.
    """

    records: Sequence[bytes]
    capture: Callable[[], bytes]
    follows: Closed | None = None
    decided: Sequence[Decided] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class StrategySpec[OptionsT: Struct]:
    """The description of a strategy of any family.

    - `name`: the name in the configuration, unique in its family. Lower case, digits, `_`, `-`.
    - `summary`: one line for `mpreg plugins list`.
    - `options`: a `Struct` with `frozen=True, kw_only=True, forbid_unknown_fields=True`. Every field has a default.
      Bounds are in `msgspec.Meta`. Checks between fields are in `__post_init__`, which raises `ValueError`. Times are
      in seconds.
    - `api`: the minor version of the contract that the strategy needs. If the core's is older, the core refuses the
      strategy.
    - `wire`: the lowest and the highest version of its messages that it understands.
    - `protocol`: two strategies with the same messages may name the same protocol. Then one pool can have both.
      Default: `name`.

    Every node imports every installed plugin to read its specs. So import the machine and its libraries inside
    `create`: then only the nodes that run the strategy load them.
    """

    family: ClassVar[Family]
    name: str
    summary: str
    options: type[OptionsT]
    api: int = API_MINOR
    wire: tuple[int, int] = (1, 1)
    protocol: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureDetectorSpec[OptionsT: Struct, MessageT: Struct](StrategySpec[OptionsT]):
    """A failure detector. `messages`: tagged, array-like Structs that only gain fields. `create` builds the machine."""

    family: ClassVar[Family] = "failure_detector"
    messages: tuple[type[MessageT], ...]
    create: Callable[[StrategyContext, OptionsT], FailureDetector[MessageT]]


@dataclass(frozen=True, slots=True, kw_only=True)
class GossipSpec[OptionsT: Struct, MessageT: Struct](StrategySpec[OptionsT]):
    """A gossip strategy."""

    family: ClassVar[Family] = "gossip"
    messages: tuple[type[MessageT], ...]
    create: Callable[[GossipContext, OptionsT], GossipStrategy[MessageT]]


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsensusSpec[OptionsT: Struct, MessageT: Struct](StrategySpec[OptionsT]):
    """A consensus engine.

    If something outside of the pool decides, the engine is an `AskingEngine`. Then `companion` does what it asks: the
    node runs it beside the engine, and starts it again if it fails. `outside` makes a model of what the companion talks
    to, for the simulator and the conformance kit.
    """

    family: ClassVar[Family] = "consensus"
    messages: tuple[type[MessageT], ...]
    create: Callable[[ConsensusContext, OptionsT], ConsensusEngine[MessageT]]
    companion: Callable[[CompanionContext, OptionsT], Awaitable[None]] | None = None
    outside: Callable[[OptionsT], Outside] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RouterSpec[OptionsT: Struct, MessageT: Struct](StrategySpec[OptionsT]):
    """A router. `messages` may be empty."""

    family: ClassVar[Family] = "routing"
    messages: tuple[type[MessageT], ...] = ()
    create: Callable[[StrategyContext, OptionsT], Router[MessageT]]


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerSpec[OptionsT: Struct](StrategySpec[OptionsT]):
    """A balancer, and what it uses. The node does no work for what it does not declare.

    - `follows_shares`: while the candidates are free and alike, it gives each its `share`, whatever the request. Only
      then may shortcuts and the gateway send by those shares without asking it. That excludes all of the following.
    - `observes_calls`: it has some methods of `CallObserver`.
    - `may_refuse`: `choose` may return a `Refusal`. It is then also asked while all candidates are full, and no request
      goes to a candidate that it has not returned.
    - `queues_by_caller`: waiting requests take turns by their verified caller, and not by connection or address.
    - `uses_affinity`: the gateway passes `X-Mpreg-Affinity` on.
    - `http_headers`: the gateway adds these headers of an HTTP request to the `headers` that balancers see.
    """

    family: ClassVar[Family] = "balancer"
    create: Callable[[BalancerContext, OptionsT], Balancer]
    follows_shares: bool = False
    observes_calls: bool = False
    may_refuse: bool = False
    queues_by_caller: bool = False
    uses_affinity: bool = False
    http_headers: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        try:
            if not isinstance(self.http_headers, tuple | list):
                raise InvalidInputError(f"expected a tuple of names, got {self.http_headers!r:.80}")
            check_headers(dict.fromkeys(self.http_headers, ""))
        except InvalidInputError as error:
            raise InvalidInputError(f"http_headers of balancer {self.name}: {error.message}") from None
        uses = self.observes_calls, self.may_refuse, self.queues_by_caller, self.uses_affinity, self.http_headers
        if self.follows_shares and any(uses):
            raise InvalidInputError(f"balancer {self.name} must see each request: remove `follows_shares`")


@dataclass(frozen=True, slots=True, kw_only=True)
class TransportSpec[OptionsT: Struct](StrategySpec[OptionsT]):
    """A transport.

    - `proves_source`: a sender cannot forge a frame's `source`, so a reply to that address reaches only the sender.
      Otherwise the core seals all frames, takes no clients by it, and uses it in the pools that choose it only. For all
      others the node has a transport over sockets as well. `listen` is then the address by which others know the node.
    - `encrypts`: it uses the certificates in its context. Otherwise `security.tls_enabled` refuses it.
    - `backends`: the event loops on which it runs.
    """

    family: ClassVar[Family] = "transport"
    create: Callable[[TransportContext, OptionsT], Transport]
    proves_source: bool = False
    encrypts: bool = False
    backends: tuple[str, ...] = ("asyncio", "trio")


AnyFailureDetectorSpec = FailureDetectorSpec[Any, Any]
AnyGossipSpec = GossipSpec[Any, Any]
AnyConsensusSpec = ConsensusSpec[Any, Any]
AnyRouterSpec = RouterSpec[Any, Any]
AnyBalancerSpec = BalancerSpec[Any]
AnyTransportSpec = TransportSpec[Any]
AnySpec = AnyFailureDetectorSpec | AnyGossipSpec | AnyConsensusSpec | AnyRouterSpec | AnyTransportSpec | AnyBalancerSpec
