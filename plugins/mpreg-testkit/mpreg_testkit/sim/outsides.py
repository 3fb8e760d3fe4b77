"""Models of the external systems that engines use, such as etcd: one for each pool, behind the simulated network.

Questions and answers travel like datagrams, so they are lost, doubled and late as the network says. Its name there is
`OUTSIDE`: `network.partition((*nodes, OUTSIDE))` leaves it with these nodes.
"""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from msgspec import Struct

from mpreg_core import NodeId, Outside, PoolId, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.actions import AskOutside
from mpreg_testkit.sim.network import Network
from mpreg_testkit.sim.node import SimNode

OUTSIDE: NodeId = "outside"


class Simulation(Protocol):
    """The part of `World` that the models need."""

    now_ns: int
    network: Network
    nodes: dict[NodeId, SimNode]

    def later(self, delay_s: float, act: Callable[[], None]) -> None: ...

    def command(self, node_id: NodeId, act: Callable[[NodeCore], object]) -> None: ...


class Outsides:
    """The models by pool. Each is made when a member asks for the first time, and outlives all members.

    If a pool changes from one engine to another, each engine has a model of its own.

    `note` gets all questions, for the digest of the world.
    """

    def __init__(self, world: Simulation, note: Callable[[bytes], None]) -> None:
        self._world = world
        self._note = note
        self.by_pool: dict[PoolId, Outside] = {}

    def ask(self, node: SimNode, action: AskOutside) -> None:
        """A member asks. The model never learns that an engine has ended."""
        if action.question is None:
            return
        engine, name = node.core.state.stacks[action.pool].consensus, _name(node.core, action.pool)
        if engine.part.companion is None:  # the engine that asked has ended in this step
            return
        if name not in self.by_pool:
            outside = engine.part.outside
            assert outside is not None, "a spec with a companion can only be simulated if it has `outside`"
            self.by_pool[name] = outside()
        self._send(node.id, OUTSIDE, partial(self._asked, node.id, action.pool, name, action.question))

    def _send(self, source: NodeId, target: NodeId, arrive: Callable[[], None]) -> None:
        world = self._world
        for at_ns in world.network.datagram(world.now_ns, source, target):
            world.later(seconds(at_ns - world.now_ns), arrive)

    def _asked(self, sender: NodeId, pool: PoolId, name: str, question: Struct) -> None:
        world = self._world
        self._note(f"{world.now_ns} {sender} {question}".encode())
        for to, answer in self.by_pool[name].on_ask(world.now_ns, sender, question):
            node = world.nodes.get(to)
            if node is not None:
                self._send(OUTSIDE, to, partial(self._answer, node, node.life, pool, name, answer))

    def _answer(self, node: SimNode, life: int, pool: PoolId, name: str, answer: Struct) -> None:
        """An answer arrives, if the node still lives. If its process is paused, the answer waits."""
        if node.life == life and node.alive:
            if node.paused:
                node.waiting.append(partial(self._answer, node, life, pool, name, answer))
            elif _name(node.core, pool) == name:
                self._world.command(node.id, partial(_tell, pool, answer))


def _name(core: NodeCore, pool: PoolId) -> str:
    """Which model the engine of a pool asks."""
    stack = core.state.stacks.get(pool)
    follows = stack.consensus.follows if stack is not None else None
    return pool if follows is None else f"{pool}/{follows.number}"


def _tell(pool: PoolId, answer: Struct, core: NodeCore) -> None:
    core.state.actions = core.on_answer(core.state.now_ns, pool, answer)
