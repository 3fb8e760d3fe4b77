"""The contract of an engine that delegates consensus to an external system, such as an operator's etcd.

The engine stays a pure machine. It asks by the effect `Ask`. Its companion, which may use the network, answers by
`on_answer`. Questions and answers are like datagrams: each may be lost, come twice or be overtaken.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from msgspec import Struct

from mpreg_core.contracts.consensus import ConsensusEngine
from mpreg_core.contracts.effects import Effects
from mpreg_core.ids import NodeId, PoolId


@dataclass(frozen=True, slots=True)
class CompanionContext:
    """A companion's context. `answer` gives an answer to the engine. It never waits, and never raises.

    `number` is that of `ConsensusContext.follows`, or 0. Engines of a pool with different numbers share nothing.
    """

    node: NodeId
    federation: str
    pool: PoolId
    questions: AsyncIterator[Struct]
    answer: Callable[[Struct], None]
    number: int = 0


class Outside(Protocol):
    """A pure model of an external system, such as etcd. In the simulator, all members of a pool share one."""

    def on_ask(self, now_ns: int, sender: NodeId, question: Struct) -> Sequence[tuple[NodeId, Struct]]:
        """A member asks. Return the answers, each with the member that gets it."""


class AskingEngine[MessageT: Struct](ConsensusEngine[MessageT], Protocol):
    """A consensus engine whose spec has a `companion`.

    The external system may lose decisions, as etcd does in a restore. An engine with a `Horizon` may then have
    `last(key) -> Decided | None`, the key's last decision there. After a loss, it forgets its keys, fails its pending
    reads, and emits `Compacted`. The core rolls each key back to `last`.
    """

    def on_answer(self, now_ns: int, answer: Any) -> Effects:
        """The companion answers. The question may be from an earlier run of this engine."""

    def health(self) -> str:
        """Why this pool cannot decide now, in words; empty if it can. The core then does not count voters."""
