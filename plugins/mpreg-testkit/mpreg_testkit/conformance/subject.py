"""The strategy under test, with its options, in real nodes whose other strategies are minimal stand-ins."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from msgspec import Struct

from mpreg_core import (
    AnySpec,
    Decided,
    Family,
    Json,
    MpregError,
    NodeId,
    PoolTier,
    Scope,
    StrategyFailed,
    Tier,
    ns,
)
from mpreg_node.features.state.decisions import DecisionMade, ReadReady
from mpreg_node.kernel.bindings import NodeSettings, PoolBindings, StrategyBinding
from mpreg_testkit.conformance.report import NoPoolError, NotConformingError
from mpreg_testkit.conformance.stand_ins import DICTATOR, HEARTBEATS, RUMOURS, STRAIGHT, NoOptions
from mpreg_testkit.conformance.watch import Watch
from mpreg_testkit.sim.network import Faults
from mpreg_testkit.sim.node import SimNode
from mpreg_testkit.sim.world import World, address_of

HUB: NodeId = "hub"
POOL = f"local:{HUB}"
FORM_S = 30
STAND_INS: dict[Family, AnySpec] = {
    "failure_detector": HEARTBEATS,
    "gossip": RUMOURS,
    "consensus": DICTATOR,
    "routing": STRAIGHT,
}


@dataclass(frozen=True, slots=True)
class Subject:
    """A strategy under test. `deep` asks for more seeds and larger pools."""

    spec: AnySpec
    options: Struct
    seeds: tuple[int, ...] = (1, 2)
    deep: bool = False
    name: str = ""
    watched: list[Watch] = field(default_factory=list, compare=False)  # of a run that several checks look at

    @property
    def family(self) -> Family:
        """Its family."""
        return self.spec.family

    @property
    def messages(self) -> tuple[type[Struct], ...]:
        """The message types of the strategy."""
        return getattr(self.spec, "messages", ())

    def create(self, context: Any) -> Any:
        """Its machine."""
        create: Any = self.spec.create
        return create(context, self.options)

    def parts(self, watch: Watch | None = None) -> PoolBindings:
        """The strategies of a pool, this one among stand-ins."""
        made = {family: part_of(spec, NoOptions()) for family, spec in STAND_INS.items()}
        own = part_of(self.spec, self.options)
        made[self.family] = own if watch is None else replace(own, create=watch.wrap(own.create))
        return PoolBindings(
            failure_detector=made["failure_detector"],
            gossip=made["gossip"],
            consensus=made["consensus"],
            routing=made["routing"],
        )

    def pool(self, nodes: int, seed: int, *, watch: Watch | None = None, **faults: float) -> Pool:
        """A local pool of so many nodes, the hub among them, formed. Raises `NoPoolError` if it does not form."""
        return pool_of(self.parts(watch), nodes, World(seed, Faults(**faults)))


def pool_of(parts: PoolBindings, nodes: int, world: World) -> Pool:
    """A pool whose nodes have these strategies, in an empty world. Raises `NoPoolError` if it does not form."""
    made = Pool(world, lambda tier: parts, world.seed)
    made.add(HUB, "local", None)
    for number in range(1, nodes):
        made.add(f"n{number:02}", "cluster", HUB)
    world.run_until(made.is_whole, FORM_S)
    for at, node in made.strangers():
        got = f"{node} is {made.status(at, node)} at {at}{made.failure()}"
        raise NoPoolError(f"a pool of {nodes} to form within {FORM_S} s", got, world.seed)
    return made


def part_of(spec: AnySpec, options: Struct) -> StrategyBinding:
    create: Any = spec.create

    def bound(function: Callable[..., Any] | None) -> Callable[..., Any] | None:
        return None if function is None else lambda *given: function(*given, options)

    return StrategyBinding(
        family=spec.family,
        strategy=spec.name,
        protocol=spec.protocol or spec.name,
        wire=spec.wire,
        messages=getattr(spec, "messages", ()),
        create=lambda context: create(context, options),
        companion=bound(getattr(spec, "companion", None)),
        outside=bound(getattr(spec, "outside", None)),
    )


@dataclass
class Pool:
    """Nodes under a virtual clock, and what is asked of them."""

    world: World
    parts_of: Callable[[PoolTier], PoolBindings]
    seed: int
    ids: list[NodeId] = field(default_factory=list)

    def add(self, node: NodeId, tier: Tier, parent: NodeId | None, region: str = "here") -> SimNode:
        """Start a node; its hub must have been added before."""
        self.ids.append(node)
        settings = NodeSettings(
            id=node,
            federation="conformance",
            tier=tier,
            region=region,
            address=address_of(node),
            started_ms=0,
            seed=self.seed,
            home_hub=parent,
            home_address=address_of(parent) if parent else None,
            version="1",
        )
        made = self.world.add(settings, self.parts_of)
        made.handlers["mpreg.echo"] = lambda invoke: ("", invoke.payload)
        return made

    # looking

    def alive(self) -> list[NodeId]:
        """The nodes that run."""
        return [node for node in self.ids if self.world.nodes[node].alive]

    def status(self, at: NodeId, node: NodeId) -> str:
        """Return the status of `node` in the member tables of `at`."""
        for stack in self.world.nodes[at].core.state.stacks.values():
            member = stack.table.member(node)
            if member is not None:
                return member.status
        return "unknown"

    def everybody_says(self, node: NodeId, status: str) -> bool:
        """True if all other running nodes see a node with this status."""
        return all(self.status(at, node) == status for at in self.alive() if at != node)

    def strangers(self) -> Iterator[tuple[NodeId, NodeId]]:
        """Return the pairs of running nodes in which the first does not see the second as alive."""
        running = self.alive()
        return ((at, node) for at in running for node in running if self.status(at, node) != "alive")

    def is_whole(self) -> bool:
        """True if all running nodes see each other as alive."""
        return next(self.strangers(), None) is None

    def failure(self) -> str:
        """Return the first strategy error as a suffix for a failure message; empty if there was none."""
        for node, event in self.events(StrategyFailed):
            return f", and {event.strategy} failed at {node}: {event.error}"
        return ""

    def events(self, kind: type) -> Iterator[tuple[NodeId, Any]]:
        """All events of a kind since the nodes were started, with the node that saw them."""
        for node in self.ids:
            for occurrence in self.world.nodes[node].events:
                if isinstance(occurrence.event, kind):
                    yield node, occurrence.event

    def values(self, key: str) -> dict[NodeId, Json]:
        """A key's value at each node that runs; None where it is not known."""
        found: dict[NodeId, Json] = {}
        for node in self.alive():
            entries = self.world.nodes[node].core.replication.list(key, "pool")
            found[node] = next((entry.value for entry in entries if entry.key == key), None)
        return found

    # asking

    def put(self, at: NodeId, key: str, value: Json, scope: Scope = "pool") -> None:
        """Write replicated state."""
        self.world.command(at, lambda core: core.replication.put(key, value, scope, None, None))

    def delete(self, at: NodeId, key: str) -> None:
        """Remove replicated state."""
        self.world.command(at, lambda core: core.replication.delete(key, "pool", None))

    def request(self, at: NodeId, to: NodeId) -> int:
        """Ask another node for an echo; gives the token of its outcome."""
        return self.world.ask(at, lambda core, answer: core.requests.ask(answer, "mpreg.echo", b"1", ns(3), node=to))

    def listen(self) -> None:
        """Subscribe every node to all topics, because a message without subscribers is not forwarded."""
        for node in self.alive():
            self.world.command(node, lambda core: core.messages.subscribe("#"))

    def publish(self, at: NodeId, topic: str, payload: bytes) -> None:
        """Publish a message to the pool."""
        self.world.command(at, lambda core: core.messages.publish(topic, payload))

    def propose(self, at: NodeId, key: str, value: Json, timeout_s: float = 5.0, *, exactly_next: bool = False) -> int:
        """Begin a proposal; gives the token of its outcome.

        `exactly_next` makes it a compare-and-set: it must directly follow the last decision of the key that `at` knows.
        """
        return self.world.ask(
            at,
            lambda core, answer: core.decisions.propose(
                answer, "pool", key, value, ns(timeout_s), exactly_next=exactly_next
            ),
        )

    def read(self, at: NodeId, within_s: float) -> bool:
        """Ask for a linearizable read and wait for the answer; True if the store of `at` may be read now."""
        token = self.world.ask(at, lambda core, answer: core.decisions.read(answer, "pool", ns(within_s)))
        results = self.world.nodes[at].results
        self.world.run_until(lambda: token in results, within_s + 1)
        return isinstance(results.get(token), ReadReady)

    def outcome(self, at: NodeId, token: int) -> Decided | MpregError | None:
        """Return the outcome of a proposal at its node, or None while it is pending."""
        result = self.world.nodes[at].results.get(token)
        return result.decided if isinstance(result, DecisionMade) else result  # type: ignore[return-value]

    def expect(self, condition: Callable[[], bool], within_s: float, what: str) -> float:
        """Run until a condition holds, and return the seconds. Raises `NotConformingError` on a timeout."""
        seconds = self.world.run_until(condition, within_s)
        if seconds >= within_s and not condition():
            raise NotConformingError(what, f"it did not happen{self.failure()}", self.seed)
        return seconds


def most_of(ids: Sequence[NodeId]) -> Sequence[NodeId]:
    """The first of them, more than half."""
    return ids[: len(ids) // 2 + 1]
