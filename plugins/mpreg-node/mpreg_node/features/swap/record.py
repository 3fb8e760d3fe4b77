"""Record of a pool's strategies: the value of one linearizable key of the pool.

Each change is a decision that must directly follow the one that it changes. So a swap is committed or rolled back, and
never both, whichever node fails.
"""

from typing import Any

import msgspec
from msgspec import Struct, structs

from mpreg_core import Family, Json, NodeId

KEY = "mpreg.strategies"

FAMILIES: tuple[Family, ...] = ("failure_detector", "gossip", "routing")
"""The families whose strategies can run side by side. Consensus engines cannot: see `engine_swap.py`."""

EXCLUSIVE: tuple[Family, ...] = ("consensus", "transport", "balancer")
"""The other families. They have no shadow mode."""


class Pick(Struct, frozen=True):
    """A strategy and its options. Without a name: what each node has in its configuration."""

    use: str
    options: dict[str, Any] = {}

    def __str__(self) -> str:
        return self.use or "the configured strategy"


CONFIGURED = Pick("")


def as_decided(pick: Pick) -> Pick:
    """A strategy as the pool's key will have it. JSON makes a list of a tuple, so the two would not be equal."""
    return msgspec.json.decode(msgspec.json.encode(pick), type=Pick)


class Engine(Struct, frozen=True):
    """A consensus engine that follows another one: the swap that started it, and `number` and `voters` of `Closed`."""

    change: str
    pick: Pick
    number: int = 0
    voters: tuple[NodeId, ...] = ()


class Change(Struct, frozen=True):
    """A swap that is under way. `by` commits it. If `until_ms` has passed by the wall clock, any member ends it.

    `closes`: for the family `consensus`, the number of the engine that ends. 0: the pool's first one. `shadow`: the new
    strategy never leads, and only shows what it would do.
    """

    id: str
    family: Family
    to: Pick
    by: NodeId
    until_ms: int
    closes: int = 0
    shadow: bool = False


class Strategies(Struct, frozen=True):
    """The strategies in force, by family, and the swap under way.

    `epoch` counts the swaps that were committed; `done` is the id of the last one. `undone` says why the last swap was
    rolled back. `engine` is the consensus engine, if it was ever swapped. `balancer` is the pool's balancer, which is
    not in `runs`.
    """

    epoch: int = 0
    runs: dict[Family, Pick] = {}
    swap: Change | None = None
    done: str = ""
    undone: str = ""
    engine: Engine | None = None
    balancer: Pick | None = None

    def pick(self, family: Family) -> Pick:
        """Return the active strategy of a family."""
        if family == "consensus" and self.engine is not None:
            return self.engine.pick
        if family == "balancer":
            return self.balancer or CONFIGURED
        return self.runs.get(family, CONFIGURED)

    def aim(self, family: Family) -> Pick:
        """Return the strategy of a family that is active if the current swap succeeds."""
        is_changing = self.swap is not None and self.swap.family == family and not self.swap.shadow
        return self.swap.to if self.swap is not None and is_changing else self.pick(family)

    def prepared(self, change: Change) -> Strategies:
        """All members begin to run the new strategy beside the old one."""
        return structs.replace(self, swap=change)

    def committed(self, engine: Engine | None = None) -> Strategies:
        """The new strategy leads. `engine`: if it is the consensus engine."""
        assert self.swap is not None
        done = structs.replace(self, epoch=self.epoch + 1, swap=None, done=self.swap.id, undone="")
        if engine is not None:
            return structs.replace(done, engine=engine)
        if self.swap.family == "balancer":
            return structs.replace(done, balancer=self.swap.to)
        return structs.replace(done, runs={**self.runs, self.swap.family: self.swap.to})

    def without_shadow(self) -> Strategies:
        """The strategy in the shadow ends."""
        return self.rolled_back("the shadow run has ended")

    def rolled_back(self, why: str) -> Strategies:
        """The old strategy goes on alone."""
        return structs.replace(self, swap=None, undone=why)


UNCHANGED = Strategies()
"""The record of a pool that has never swapped a strategy."""


def read(value: Json) -> Strategies | None:
    """The value of the key. None if it cannot be read."""
    try:
        return msgspec.convert(value, Strategies)
    except msgspec.ValidationError:
        return None


def write(strategies: Strategies) -> Json:
    """The value to propose."""
    value: Json = msgspec.to_builtins(strategies)
    return value
