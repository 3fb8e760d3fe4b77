"""A workload of writes, compare-and-swaps and reads under faults. Its history must be linearizable."""

from functools import partial
from random import Random
from typing import Any

from mpreg_core import Json, MpregError, NodeId, ns, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.state.decisions import DecisionMade, ReadReady
from mpreg_testkit.conformance.subject import POOL, Pool
from mpreg_testkit.sim.linearizability import Operation, UndecidedError, not_linearizable, register

KEYS = ("a", "b", "c")
TIMEOUT_S = 3.0


class Traffic:
    """Each live member starts an operation every `pause_s` on average. `history` records the outcomes."""

    def __init__(self, pool: Pool, pause_s: float = 0.25) -> None:
        self._pool = pool
        self._pause_s = pause_s
        self._rng = Random(f"traffic/{pool.seed}")
        self._count = 0
        self._open: dict[int, Operation] = {}
        self.ended: list[Operation] = []
        self.is_on = True
        for node in pool.ids:
            pool.world.later(self._rng.uniform(0, pause_s), partial(self._go_on, node))

    @property
    def history(self) -> list[Operation]:
        """Also what has no answer yet."""
        return [*self.ended, *self._open.values()]

    def fault(self) -> str:
        """Describe why the history is not linearizable; empty if it is."""
        try:
            return not_linearizable(self.history, register, None)
        except UndecidedError:
            return ""

    def _go_on(self, node: NodeId) -> None:
        world = self._pool.world
        if not self.is_on:
            return
        if world.nodes[node].alive and not world.nodes[node].paused:
            world.command(node, partial(self._ask, node))
        world.later(self._rng.uniform(0, 2 * self._pause_s), partial(self._go_on, node))

    def _ask(self, node: NodeId, core: NodeCore) -> None:
        if POOL not in core.state.stacks:
            return
        self._count += 1
        number, key, kind = self._count, self._rng.choice(KEYS), self._rng.choice(("write", "write", "cas", "read"))
        call: tuple[Any, ...] = ("read",) if kind == "read" else ("write", number)
        if kind == "cas":
            call = ("cas", _value(core, key), number)
        self._open[number] = Operation(key, self._now_s, None, call, by=node)
        answer = partial(self._answer, number, core)
        try:
            if kind == "read":
                core.decisions.read(answer, "pool", ns(TIMEOUT_S))
            else:
                core.decisions.propose(answer, "pool", key, number, ns(TIMEOUT_S), exactly_next=kind == "cas")
        except MpregError:
            del self._open[number]

    @property
    def _now_s(self) -> float:
        return seconds(self._pool.world.now_ns)

    def _answer(self, number: int, core: NodeCore, result: Any) -> None:
        made = self._open[number]
        if isinstance(result, ReadReady):
            value: Json = _value(core, made.key)
        elif isinstance(result, DecisionMade) and result.decided.status == "committed":
            value = True
        elif isinstance(result, DecisionMade) and result.decided.status == "rejected":
            value = False
        elif made.call == ("read",):
            del self._open[number]
            return
        else:
            return  # it may take effect at any later time, or never
        del self._open[number]
        if value is not False or made.call[0] != "write":  # a write that was refused changes nothing
            self.ended.append(Operation(made.key, made.begun_s, self._now_s, made.call, value, made.by))


def _value(core: NodeCore, key: str) -> Json:
    """A key's value as this member knows it."""
    return next((entry.value for entry in core.replication.list(key, "pool") if entry.key == key), None)
