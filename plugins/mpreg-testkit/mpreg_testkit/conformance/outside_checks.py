"""Checks of engines that use an external system: duplicate, hostile and missing responses."""

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Any

from msgspec import Struct

from mpreg_core import Decided, NodeId, Outside, ns
from mpreg_testkit.conformance.consensus_checks import NODES, SLACK_S, TIMEOUT_S
from mpreg_testkit.conformance.extremes import hostile_messages, sizes
from mpreg_testkit.conformance.report import NotApplicableError, NotConformingError
from mpreg_testkit.conformance.subject import HUB, POOL, Pool, Subject
from mpreg_testkit.conformance.watch import Watch
from mpreg_testkit.sim.outsides import OUTSIDE

STALE = 3
"""Old responses that are replayed with each new one."""

SILENCE_S = 60.0
BACK_S = 10.0
"""Time after an outage within which proposals must commit again."""

HOSTILE_ROUNDS = 3
GROWTH_BYTES = 12 * 1024


class Repeating(Outside):
    """Wraps the model of an external system, and replays its earlier responses."""

    def __init__(self, real: Outside, seed: int) -> None:
        self._real = real
        self._rng = Random(f"stale/{seed}")
        self.told: dict[NodeId, list[Struct]] = {}

    def on_ask(self, now_ns: int, sender: NodeId, question: Struct) -> Sequence[tuple[NodeId, Struct]]:
        """Return the new responses, with some of the sender's earlier ones before and after them."""
        told = self.told.setdefault(sender, [])
        stale = [(sender, self._rng.choice(told)) for _ in range(2 * STALE) if told]
        new = self._real.on_ask(now_ns, sender, question)
        for to, answer in new:
            self.told.setdefault(to, []).append(answer)
        return [*stale[:STALE], *new, *new, *stale[STALE:]]


def _pool(subject: Subject, seed: int, watch: Watch | None = None) -> tuple[Pool, Repeating]:
    """Return a pool whose external system replays responses."""
    spec: Any = subject.spec
    if getattr(spec, "outside", None) is None:
        raise NotApplicableError("it uses no external system")
    made: list[Repeating] = []

    def outside(options: Struct) -> Repeating:
        made.append(Repeating(spec.outside(options), seed))
        return made[-1]

    pool = replace(subject, spec=replace(spec, outside=outside)).pool(NODES, seed, watch=watch)
    pool.world.run(5)
    if not made:
        raise NotConformingError(
            "an engine that checks its external system soon after it starts", "it has sent no request", seed
        )
    return pool, made[0]


def stale_answers_change_nothing(subject: Subject) -> None:
    """If external responses are duplicated, late or reordered, each member emits each decision once."""
    for seed in subject.seeds:
        pool, _ = _pool(subject, seed)
        pool.world.network.faults.reorder = 0.3
        tokens = []
        for number in range(4):
            tokens += [(node, pool.propose(node, f"k{number % 2}", number)) for node in pool.ids]
            pool.world.run(1)
        pool.world.run(TIMEOUT_S + SLACK_S)
        proposals = set()
        for node, token in tokens:
            outcome = pool.outcome(node, token)
            if not isinstance(outcome, Decided) or outcome.status != "committed":
                raise NotConformingError(f"the proposal at {node} committed", f"{outcome!r:.200}", seed)
            proposals.add(outcome.proposal)
        for node in pool.ids:
            events = [each.event for each in pool.world.nodes[node].events if isinstance(each.event, Decided)]
            told = sorted(event.proposal for event in events if event.proposal in proposals)
            if told != sorted(proposals):
                got = f"{len(told)} ends, of {len(set(told))} proposals"
                raise NotConformingError(f"{node} to emit each of {len(proposals)} decisions once", got, seed)


def hostile_answers(subject: Subject) -> None:
    """Hostile external responses neither make it raise nor make its memory grow."""
    watch = Watch(subject.messages, subject.family)
    pool, outside = _pool(subject, subject.seeds[0], watch)
    pool.propose("n01", "k", 1)
    pool.world.run(5)
    kinds = sorted({type(answer) for told in outside.told.values() for answer in told}, key=lambda kind: kind.__name__)
    machine, now_ns, grown = watch.machines[0], pool.world.now_ns, list[int]()
    for _ in range(HOSTILE_ROUNDS):
        for _sender, answer in hostile_messages(kinds, (HUB,), seed=len(grown)):
            now_ns += ns(0.001)
            try:
                watch.call(machine, "on_answer", now_ns, answer)
            except Exception as error:
                got = f"{answer!r:.200} raised {error!r:.120}"
                raise NotConformingError("hostile answers to be dropped", got) from error
        grown.append(sizes(machine))
    if grown[-1] > grown[-2] * 1.1 + GROWTH_BYTES:
        raise NotConformingError("bounded collections", f"the machine grows: {grown} bytes after each round")


def silence_is_told(subject: Subject) -> None:
    """If the external system is down for a minute, the engine reports it, proposals time out, and it recovers."""
    for seed in subject.seeds:
        pool, _ = _pool(subject, seed)
        engine = pool.world.nodes["n01"].core.state.stacks[POOL]
        if why := engine.trouble():
            raise NotConformingError("a healthy engine without faults", why, seed)
        pool.world.network.partition((OUTSIDE,))
        token = pool.propose("n01", "silent", 1)
        pool.world.run(TIMEOUT_S + SLACK_S)
        outcome = pool.outcome("n01", token)
        if not isinstance(outcome, Decided) or outcome.status != "timeout":
            raise NotConformingError("the proposal to end as `timeout` in time", f"{outcome!r:.200}", seed)
        pool.world.run(SILENCE_S - TIMEOUT_S - SLACK_S)
        if not engine.trouble():
            raise NotConformingError("`health()` to report why the pool cannot commit", "it reports healthy", seed)
        pool.world.network.heal()
        pool.world.run(BACK_S)
        if why := engine.trouble():
            raise NotConformingError(f"a healthy engine {BACK_S:g} s after the silence", why, seed)
        token = pool.propose("n01", "back", 2)
        pool.expect(lambda p=pool, t=token: p.outcome("n01", t) is not None, TIMEOUT_S, "an answer")  # type: ignore[misc]
        outcome = pool.outcome("n01", token)
        if not isinstance(outcome, Decided) or outcome.status != "committed":
            raise NotConformingError("a proposal after the silence committed", f"{outcome!r:.200}", seed)
