"""Sticky requests: weighted rendezvous hashing.

Each instance has a score for each key, and the highest one wins (Thaler and Ravishankar 1998; with the weights of
Schindelhauer and Schomaker 2005). A member has the best score of the instances behind it. So every route ends at the
same instance, and an instance that goes takes only its own keys along.
"""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from math import log
from operator import itemgetter

from mpreg_client.wire.selectors import stable_hash
from mpreg_node.features.requests.balancing.plan import BackendChoice, BalancerPlan, Contender
from mpreg_node.wire.directory_rows import IDENTITY, InstanceGroup

_MASK = 2**64 - 1
_seed = lru_cache(16_384)(stable_hash)


def uniform(key: int, seed: int) -> float:
    """Return a number in (0, 1) for two hashes. All releases must agree on it. The multipliers are SplitMix64's."""
    mixed = (key ^ seed) * 0xBF58476D1CE4E5B9 & _MASK
    return ((((mixed ^ mixed >> 32) * 0x94D049BB133111EB & _MASK) >> 12) + 0.5) / 2**52


def contenders(groups: Iterable[InstanceGroup]) -> tuple[Contender, ...]:
    """Return the instances of a breakdown that have the best health among them."""
    live = [it for it in groups if it.live]
    found = []
    for group in [it for it in live if it.healthy] or [it for it in live if it.degraded] or live:
        identity = dict(group.labels).get(IDENTITY) or group.sample
        name, is_named, _ = identity.partition("@")
        weight = group.capacity / group.instances if is_named else group.capacity
        found.append(Contender(_seed(name), weight, _seed(identity), group.capacity))
    return tuple(found)


def by_key(plan: BalancerPlan, key: int) -> Iterator[list[BackendChoice]]:
    """Yield each level in the order of a key. A half-open backend is probed by one of its keys."""
    probes = plan.due_probes()
    for level in plan.levels:
        if probes:
            nearest = min(it.priority for it in probes)
            rivals = level if level[0].priority <= nearest else ()
            if (first := _ranked([*probes, *rivals], key)[0]) in probes:
                yield [first]
            probes = []
        yield _ranked(level, key) if len(level) > 1 else level


def _ranked(choices: Sequence[BackendChoice], key: int) -> list[BackendChoice]:
    scored = [(_score(it, key), it) for it in choices]
    if len({score for score, _ in scored}) < len(scored):
        scored.sort(key=lambda it: _tie_break(it[0], it[1], key), reverse=True)
    scored.sort(key=itemgetter(0), reverse=True)
    return [choice for _, choice in scored]


def _score(choice: BackendChoice, key: int) -> float:
    best = 0.0
    for name, weight, _, _ in choice.contenders:
        if (score := -weight / log(uniform(key, name))) > best:
            best = score
    return best


def _tie_break(score: float, choice: BackendChoice, key: int) -> tuple[float, float]:
    """Order instances with one name by their nodes, and then by their connections or endpoints."""
    tied = (it for it in choice.contenders if -it.weight / log(uniform(key, it.name)) == score)
    by_node = max((-it.capacity / log(uniform(key, it.identity)) for it in tied), default=0.0)
    return by_node, uniform(key, _seed(f"backend {choice.key}"))
