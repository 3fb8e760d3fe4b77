"""The part of `NodeState` that a pool may use. `NodeState` holds the pools, so they cannot import it."""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any, Protocol

from msgspec import Struct

from mpreg_core.contracts.events import Closed, Event
from mpreg_core.contracts.members import Address, Member
from mpreg_core.ids import Family, NodeId, PoolId, PoolTier
from mpreg_core.names import Endpoint
from mpreg_node.kernel.actions import Action
from mpreg_node.kernel.bindings import NodeSettings, StrategyBinding
from mpreg_node.kernel.journal import Journal
from mpreg_node.kernel.paths import Paths

CounterKey = tuple[str, tuple[tuple[str, str], ...]]
"""A metric's name, and its label pairs sorted by label."""


class NodeContext(Protocol):
    """The node as its pools and their strategy runners see it. `NodeState` documents the members."""

    id: NodeId
    settings: NodeSettings
    now_ns: int
    wall_offset_ns: int
    sender: Endpoint | None
    stands_by: bool
    is_remembered: bool
    awaits: str
    expects_hubs: bool
    swapped: dict[tuple[PoolTier, Family], tuple[StrategyBinding, ...]]
    engines: dict[PoolId, tuple[StrategyBinding, Closed]]
    losses: dict[str, str]
    paths: Paths
    actions: list[Action]
    events: deque[tuple[Any, Event]]
    on_topology: Callable[[], None]

    @property
    def wall_ms(self) -> int: ...

    @property
    def draining(self) -> bool: ...

    @property
    def lower(self) -> PoolTier | None: ...

    def stream(self, *names: str) -> Random: ...

    def journal(self, name: str) -> Journal: ...

    def leading(self, tier: PoolTier) -> Sequence[StrategyBinding]: ...

    def domain_of(self, member: Member, tier: PoolTier) -> str: ...

    def own_record(self, tier: PoolTier) -> Member: ...

    def announce(self, above: int = 0) -> None: ...

    def tell(self, to: Iterable[Address | Endpoint], message: Struct) -> None: ...

    def emit(self, stack: object, event: Event) -> None: ...

    def notify(self, pool: PoolId, event: Event) -> None: ...

    def count(self, name: str, n: int = 1, **labels: str) -> None: ...

    def exceeded(self, limit: str, n: int = 1) -> None: ...
