"""Engines and gossip on a thin link: a member joins a hub that has megabytes of keys. In the simulator."""

from base64 import b85encode
from dataclasses import replace
from itertools import pairwise
from random import Random

from mpreg_core import Item, ns, seconds
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.features.state.replication import STATE
from mpreg_node.kernel.item_store import topic_of
from mpreg_testkit.conformance.report import Figure, NotApplicableError
from mpreg_testkit.conformance.stand_ins import NoOptions, Rumours
from mpreg_testkit.conformance.subject import FORM_S, HUB, Pool, Subject, pool_of
from mpreg_testkit.conformance.thin_link import (
    BYTES_PER_S,
    GIVE_UP_S,
    LINK_S,
    PAYLOAD_BYTES,
    ROUND_TRIP_S,
    transfer_figures,
)
from mpreg_testkit.sim.network import Link
from mpreg_testkit.sim.world import World

KEYS = 40
FAR = "far"
WRITE_S, GAP_S = 0.25, 2.0


class RumoursWithoutKeys(Rumours):
    """Repairs no replicated keys, so that only the engine carries them."""

    def _held(self) -> list[Item]:
        return [item for item in super()._held() if topic_of(item.key) != STATE]


def join_figures(subject: Subject) -> list[Figure]:
    """Measure a join, and one whose connections break halfway."""
    if getattr(subject.spec, "companion", None) is not None:
        raise NotApplicableError("an external system carries its data")
    return [*_join(subject, "a join", breaks=False), *_join(subject, "a join with a break", breaks=True)]


def _join(subject: Subject, name: str, *, breaks: bool) -> list[Figure]:
    pool = _filled_hub(subject)
    world, decided_ns = pool.world, [pool.world.now_ns]
    world.bandwidth.limit("here", FAR, BYTES_PER_S)
    world.network.slow[FAR] = Link(delay_s=ROUND_TRIP_S / 2)
    store = pool.add(FAR, "cluster", HUB, FAR).core.replication.store

    def write() -> None:
        world.command(HUB, lambda core: core.decisions.propose(on_written, "pool", "small", 1, ns(5)))

    def on_written(outcome: object) -> None:
        if isinstance(outcome, DecisionMade) and outcome.applied:
            decided_ns.append(world.now_ns)
        world.later(WRITE_S, write)

    def has_keys() -> bool:
        return sum(full.key.startswith("large/") for full in store.held_keys()) == KEYS

    if subject.family == "consensus":
        write()
    if breaks:
        world.later(0.7 * LINK_S, lambda: world.disconnect(FAR))
    waited_s = world.run_until(has_keys, GIVE_UP_S)
    took_s = waited_s if has_keys() else None
    world.run(LINK_S)  # for copies that are still on their way, and for the newcomer's promotion
    figures = transfer_figures(name, took_s, world.bandwidth.sent_bytes)
    if subject.family == "consensus":
        gap_ns = max(later - earlier for earlier, later in pairwise([*decided_ns, world.now_ns]))
        figures.append(Figure(f"gap in decisions during {name}", seconds(gap_ns), "s", GAP_S))
    return figures


def _filled_hub(subject: Subject) -> Pool:
    parts, rng = subject.parts(), Random(subject.seeds[0])
    if subject.family == "consensus":
        parts = parts._replace(gossip=replace(parts.gossip, create=lambda it: RumoursWithoutKeys(it, NoOptions())))
    pool = pool_of(parts, 1, World(subject.seeds[0]))
    pool.world.run(FORM_S)
    for number in range(KEYS):
        _write(subject, pool, f"large/{number}", b85encode(rng.randbytes(PAYLOAD_BYTES // KEYS * 4 // 5)).decode())
    return pool


def _write(subject: Subject, pool: Pool, key: str, value: str) -> None:
    (pool.propose if subject.family == "consensus" else pool.put)(HUB, key, value)
    pool.expect(lambda: pool.values(key)[HUB] == value, FORM_S, f"a lone hub to store {len(value)} bytes")
