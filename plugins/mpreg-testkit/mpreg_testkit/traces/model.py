"""The requests of a trace, the instances that serve them, and their results."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

type Pairs = tuple[tuple[str, str], ...]


class Request(NamedTuple):
    """One row of a trace. `arrival_s` counts from the first request.

    At speed 1, it holds a slot for `cost_s`, and has its first item after `first_item_s`. `region` is its caller's.
    `prefixes` are the blocks of its prompt. Each one that is cached saves an equal part of `prefill_s`.
    """

    arrival_s: float
    cost_s: float
    first_item_s: float
    region: str
    priority: int = 0
    key: str = ""
    caller: str = ""
    headers: Pairs = ()
    tags: Pairs = ()
    prefixes: tuple[int, ...] = ()
    prefill_s: float = 0.0
    group: str = ""


class Instance(NamedTuple):
    """One instance of an `InstanceGroup`, which explains the fields."""

    id: str
    region: str
    hub: int
    slots: int
    speed: float
    declared: bool
    weight: float
    tags: Mapping[str, str]
    cache: int = 0


class Work(NamedTuple):
    """The times of a request at an instance whose cache has the first `cached` blocks of its prompt."""

    first_item_s: float
    cost_s: float
    cached: int


class Result(NamedTuple):
    """The end of a request. A success has no `error` code, but an `instance`, and the latency of its first item.

    `cached` counts the blocks of its prompt that the instance had.
    """

    request: Request
    error: str = ""
    latency_s: float = 0.0
    instance: Instance | None = None
    cached: int = 0


def work_of(request: Request, instance: Instance, cached: int) -> Work:
    """Return how long a request takes at an instance, without any wait."""
    saved_s = min(request.first_item_s, request.prefill_s * cached / len(request.prefixes)) if cached else 0.0
    return Work(
        (request.first_item_s - saved_s) / instance.speed, max(0.0, request.cost_s - saved_s) / instance.speed, cached
    )


def capacity_of(instances: Sequence[Instance]) -> float:
    """Return the seconds of cost that the instances can serve in a second."""
    return sum(it.slots * it.speed for it in instances)


def demand_of(requests: Sequence[Request]) -> float:
    """Return the mean seconds of cost that arrive in a second, without caches, or 0 if all requests arrive at once."""
    span_s = requests[-1].arrival_s - requests[0].arrival_s
    return sum(it.cost_s for it in requests) / span_s if span_s else 0.0


def spread_over(requests: Sequence[Request], span_s: float) -> list[Request]:
    """Scale the gaps between arrivals, so that the first is at 0 and the last at `span_s`. The two must differ."""
    first_s = requests[0].arrival_s
    factor = span_s / (requests[-1].arrival_s - first_s)
    return [it._replace(arrival_s=(it.arrival_s - first_s) * factor) for it in requests]
