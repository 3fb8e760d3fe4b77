"""The catalog: the services of the federation and their instances, as any node lists them."""

from collections.abc import Iterable, Sequence
from math import exp2
from typing import Literal, get_args

from msgspec import Struct, structs

from mpreg_core.api.clusters import Coordinates, HealthCheck, Registrant

InstanceKind = Literal["node", "client", "application"]
"""The kind of an instance: a handler of an embedded node, a connected client, or a registered application."""

InstanceStatus = Literal["healthy", "degraded", "unhealthy", "unknown"]
INSTANCE_STATUSES: tuple[InstanceStatus, ...] = get_args(InstanceStatus)
"""Best first. `unknown`: the node that holds the instance did not answer."""

BreakerState = Literal["closed", "open", "half_open", "recovering"]
"""`open`: the instance is ejected. `half_open`: it gets one request as a probe. `recovering`: its share grows again."""

BUCKETS_PER_DOUBLING = 4
"""The resolution of latency histograms: a percentile is right within 10 %."""


class Concurrency(Struct, frozen=True):
    """The concurrency limit of an instance and its use, or the sum for a service.

    - `kind`: `set` by the instance, `adaptive`, or `none`. Instances of different kinds are `mixed`.
    - `limit`: the most requests at once. None if there is no limit, or an adaptive one has not been needed.
    - `in_flight`, `waiting`: the requests that run now, and those in the queue. A service also counts those that
      wait at other nodes, for a slot or an instance.
    - `queue_ms`: the mean time that requests waited before they started. For a service, it is at least the mean wait
      so far of those that still wait.
    - `declined_rate`: requests per second that the handler or application itself refused as overloaded.
    """

    kind: Literal["set", "adaptive", "none", "mixed"]
    limit: int | None
    in_flight: int = 0
    waiting: int = 0
    queue_ms: float = 0.0
    declined_rate: float = 0.0


class Overload(Struct, frozen=True):
    """The requests for a service that found an instance full. Each counts once, however many instances it tried.

    - `refused_rate`: those per second whose caller got `overloaded`.
    - `moved_rate`: those per second that another instance took.
    - `cross_region_share`: the fraction of all requests that moved to another region.
    """

    refused_rate: float
    moved_rate: float
    cross_region_share: float


class Traffic(Struct, frozen=True, omit_defaults=True):
    """The requests of the last 30 to 60 seconds. `rate` and `error_rate` are per second.

    `latencies` is their histogram, as pairs of a bucket and a count. Bucket `b` begins at `2 ** (b / 4)` microseconds.
    Only a service has `overload`, and only if an instance was full.
    """

    rate: float
    error_rate: float
    p50_ms: float | None
    p99_ms: float | None
    latencies: tuple[tuple[int, int], ...] = ()
    concurrency: Concurrency | None = None
    overload: Overload | None = None


NO_TRAFFIC = Traffic(0.0, 0.0, None, None)


class Instance(Struct, frozen=True, kw_only=True):
    """One instance of a service.

    - `id`: that of the application or the node, or the name of the client. A request can have it as its `target`.
    - `node`: the node that forwards requests to it. `hub` is that node, or the hub above it.
    - `check`: its health check. `output` says why it is not healthy: what the check found, or how it was lost.
    - `owner`, `checks`: as in `Cluster`.
    - `breaker`: the state of a circuit breaker on the route from the queried node to it. `breaker_reason` says why it
      opened, and at which node.
    - `is_failing`: all its recent requests failed, and `output` says how. The payloads may be the cause, so it stays
      available.
    - `distance_km`, `rtt_ms`: from the queried node, if known. The round trip is the sum of the hops that lead there.
    - `load`: that of an application's heartbeat. `reported_load` has the numbers of a program's `report_load`.
    - `registrant`: who has registered an application. None if that is not known, as for a lost one.
    """

    service: str
    id: str
    kind: InstanceKind
    node: str
    hub: str
    region: str
    status: InstanceStatus
    endpoints: tuple[str, ...] = ()
    tags: dict[str, str] = {}
    zone: str = ""
    coordinates: Coordinates | None = None
    capacity: float = 1.0
    load: float = 0.0
    check: str = ""
    output: str = ""
    breaker: BreakerState = "closed"
    breaker_reason: str = ""
    distance_km: float | None = None
    rtt_ms: float | None = None
    traffic: Traffic = NO_TRAFFIC
    is_failing: bool = False
    owner: str = ""
    checks: tuple[HealthCheck, ...] = ()
    reported_load: dict[str, float] = {}
    registrant: Registrant | None = None

    @property
    def is_available(self) -> bool:
        """True if it is healthy, and not ejected."""
        return self.status == "healthy" and self.breaker not in ("open", "half_open")

    def steady(self, rtt_ms: float | None = None) -> Instance:
        """Return it without the figures that change with its traffic, which must not wake a watch.

        :meta private:
        """
        output = "" if self.is_failing else self.output
        return structs.replace(
            self, traffic=NO_TRAFFIC, load=0.0, reported_load={}, rtt_ms=rtt_ms, is_failing=False, output=output
        )


class Service(Struct, frozen=True):
    """A service with its instances: the available ones first, and of these the nearest first.

    `status` is `healthy` if all instances are available, `unhealthy` if none takes requests, `unknown` if nothing could
    be fetched, and else `degraded`. `status`, `available` and `total` are of all instances, whatever filter was given.
    A service whose instances with requests are all failing is `degraded`.
    """

    name: str
    status: InstanceStatus
    available: int
    total: int
    traffic: Traffic
    instances: tuple[Instance, ...]


class Catalog(Struct, frozen=True):
    """Services by name. If `next` is not empty, more services follow after that name.

    `unreachable` are the nodes that did not answer. Instances behind them are missing, or have the status `unknown`.
    """

    services: tuple[Service, ...]
    next: str = ""
    unreachable: tuple[str, ...] = ()


def traffic_of(rate: float, error_rate: float, latencies: Iterable[tuple[int, int]]) -> Traffic:
    """Traffic with its percentiles. A bucket may come several times, so histograms can be added."""
    buckets: dict[int, int] = {}
    for bucket, count in latencies:
        buckets[bucket] = buckets.get(bucket, 0) + count
    histogram = tuple(sorted(buckets.items()))
    p50_ms, p99_ms = _percentile_ms(histogram, 0.5), _percentile_ms(histogram, 0.99)
    return Traffic(round(rate, 3), round(error_rate, 3), p50_ms, p99_ms, histogram)


def sum_traffic(parts: Iterable[Traffic]) -> Traffic:
    """The traffic of several instances together."""
    parts = list(parts)
    busy = [part for part in parts if part.latencies]
    rate, error_rate = sum(part.rate for part in busy), sum(part.error_rate for part in busy)
    total = traffic_of(rate, error_rate, (bucket for part in busy for bucket in part.latencies)) if busy else NO_TRAFFIC
    return structs.replace(total, concurrency=_sum_concurrency(parts))


def _sum_concurrency(parts: Sequence[Traffic]) -> Concurrency | None:
    known = [part.concurrency for part in parts if part.concurrency is not None]
    if not known or len(parts) == 1:
        return known[0] if known else None
    limits = [it.limit for it in known if it.limit is not None]
    waited_ms = sum(part.rate * part.concurrency.queue_ms for part in parts if part.concurrency is not None)
    return Concurrency(
        known[0].kind if all(it.kind == known[0].kind for it in known) else "mixed",
        sum(limits) if len(limits) == len(known) else None,
        sum(it.in_flight for it in known),
        sum(it.waiting for it in known),
        round(waited_ms / (sum(part.rate for part in parts) or 1), 3),
        round(sum(it.declined_rate for it in known), 3),
    )


def _percentile_ms(histogram: tuple[tuple[int, int], ...], share: float) -> float | None:
    left = share * sum(count for _, count in histogram)
    for bucket, count in histogram:
        left -= count
        if left <= 0:
            return round(exp2((min(bucket, 200) + 0.5) / BUCKETS_PER_DOUBLING) / 1000, 3)
    return None
