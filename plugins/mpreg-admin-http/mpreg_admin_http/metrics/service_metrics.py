"""Requests, errors and latency by service, for a bounded number of services."""

from collections import OrderedDict
from collections.abc import Iterator
from itertools import accumulate

from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric

from mpreg_admin_http.metrics.request_batches import Batch, add_to_buckets
from mpreg_core import BODY, INTERNAL, NS_PER_S, PARTS
from mpreg_node.features.requests.lifecycle.demand import LABELLED_MAX

SERVICES_MAX = 32
"""Services that have series of their own."""

OTHER = "mpreg.other"
"""The label of all the rest. No service can have this name."""

IDLE_S = 600.0
"""A service keeps its series for so long after its last request, and counts as failing after its last error."""

SECONDS = (0.001, 0.005, 0.025, 0.1, 0.25, 1.0, 5.0)

REQUESTS, ERRORS = "mpreg_service_requests_total", "mpreg_service_errors_total"
LATENCY = "mpreg_service_request_seconds"
RECENT = "mpreg_service_recent_requests_total"

RECENT_S = 300.0

HELP = {
    REQUESTS: f"Requests from this node, for {SERVICES_MAX} services (failing ones first) and `{OTHER}`.",
    ERRORS: f"Those of `{REQUESTS}` that ended with an error.",
    LATENCY: f"Latency of the requests in `{REQUESTS}`, in seconds.",
    RECENT: f"Requests from this node, for {LABELLED_MAX:,} services. A series ends after five minutes without one.",
}


class Series:
    """The counters of one service label. They only grow, as Prometheus expects."""

    def __init__(self) -> None:
        self.buckets = [0] * (len(SECONDS) + 1)
        self.seconds = 0.0
        self.errors = 0
        self.used_s = self.failed_s = float("-inf")


class ServiceMetrics:
    """Series for up to `SERVICES_MAX` services. A failing service evicts the least recently used one without errors."""

    def __init__(self) -> None:
        self._series: dict[str, Series] = {}
        self._other = Series()

    def observe(self, done: Batch, now_s: float) -> None:
        """Count requests."""
        series = self._series.get(done.service) or self._admit(done, now_s)
        add_to_buckets(series.buckets, SECONDS, done.durations_ns, NS_PER_S)
        series.seconds += sum(done.durations_ns) / NS_PER_S
        series.used_s = now_s
        if done.outcome != "ok":
            series.errors += len(done.durations_ns)
            series.failed_s = now_s

    def _admit(self, done: Batch, now_s: float) -> Series:
        if done.service.startswith((INTERNAL, PARTS, BODY)):
            return self._other
        if len(self._series) >= SERVICES_MAX:
            if done.outcome == "ok":
                return self._other
            calm = [name for name, series in self._series.items() if now_s - series.failed_s > IDLE_S]
            if not calm:
                return self._other
            del self._series[min(calm, key=lambda name: self._series[name].used_s)]
        return self._series.setdefault(done.service, Series())

    def families(self, now_s: float) -> Iterator[Metric]:
        """Yield the metric families at a scrape, and drop the series of idle services."""
        self._series = {name: series for name, series in self._series.items() if now_s - series.used_s <= IDLE_S}
        requests = CounterMetricFamily(REQUESTS, HELP[REQUESTS], labels=["service"])
        errors = CounterMetricFamily(ERRORS, HELP[ERRORS], labels=["service"])
        latency = HistogramMetricFamily(LATENCY, HELP[LATENCY], labels=["service"])
        edges = [*map(repr, SECONDS), "+Inf"]
        for name, series in (*sorted(self._series.items()), (OTHER, self._other)):
            requests.add_metric([name], sum(series.buckets))
            errors.add_metric([name], series.errors)
            latency.add_metric([name], list(zip(edges, accumulate(series.buckets), strict=True)), series.seconds)
        yield from (requests, errors, latency)


class RecentServices:
    """Tells an autoscaler which services are in use. A scrape of `mpreg_service_demand` misses most short calls."""

    def __init__(self) -> None:
        self._used: OrderedDict[str, tuple[int, float]] = OrderedDict()  # the count and the last use, oldest first

    def observe(self, done: Batch, now_s: float) -> None:
        """Count requests. Beyond `LABELLED_MAX`, the least recently used service loses its series."""
        if not done.service.startswith((INTERNAL, PARTS)):
            service = done.service.removeprefix(BODY)
            self._used[service] = self._used.pop(service, (0, 0.0))[0] + len(done.durations_ns), now_s
            if len(self._used) > LABELLED_MAX:
                self._used.popitem(last=False)

    def family(self, now_s: float) -> Metric:
        """Return the metric family at a scrape, and drop the series of idle services."""
        family = CounterMetricFamily(RECENT, HELP[RECENT], labels=["service"])
        for service, (count, used_s) in sorted(self._used.items()):
            if now_s - used_s > RECENT_S:
                del self._used[service]
            else:
                family.add_metric([service], count)
        return family
