"""A node's metrics: histograms fed by its events, everything else read from its api at the time of a scrape."""

import time
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import accumulate

from prometheus_client import REGISTRY, CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from mpreg_admin_http.service_metrics import ServiceMetrics
from mpreg_admin_http.zeros import OF_HTTP, CounterKey, zeros
from mpreg_core import (
    NS_PER_MS,
    NS_PER_S,
    Decided,
    Delivered,
    Json,
    NodeApi,
    Occurrence,
    PoolJoined,
    PoolStatus,
    RequestDone,
    RoundTrip,
)

MEASURED = (RequestDone, RoundTrip, Delivered, PoolJoined, Decided)
"""The events that feed a histogram, or that set from when on it counts."""

# The guide prints this name for a gauge; every other `_total` is a counter.
_GAUGES_CALLED_TOTAL = frozenset({"federation_nodes_total"})

_HELP = {
    "federation_nodes_healthy": "Nodes of `federation_nodes_total` that are alive and do not drain.",
    "federation_nodes_total": "Nodes of the federation that have not left, as the hubs count them.",
    "membership_failures_total": "Members that failed, as this node's pools saw it.",
    "mpreg_attached": "1 if the node has a hub above it, or needs none.",
    "mpreg_breakers_open": "Circuit breakers of this node that are open or half-open, by the reason.",
    "mpreg_build_info": "The version that runs.",
    "mpreg_bytes_in_total": "Bytes received in frames.",
    "mpreg_bytes_out_total": "Bytes sent in frames.",
    "mpreg_certificate_expiry_timestamp_seconds": "When the node's certificate expires, in Unix time. Only with TLS.",
    "mpreg_check_healthy": "1 if the health check is healthy.",
    "mpreg_child_hubs": "Hubs and nodes attached to this hub.",
    "mpreg_client_strangers_total": "Messages of clients that did not introduce themselves.",
    "mpreg_clients_forbidden_total": "Calls of clients that their role does not allow.",
    "mpreg_clients_refused_total": "Clients that were refused, by the error's code.",
    "mpreg_cluster_checks_total": "Health checks of registered clusters, by their outcome.",
    "mpreg_core_errors_total": "Errors in mpreg itself. The log tells of each. The node went on.",
    "mpreg_draining": "1 while the node drains.",
    "mpreg_event_loop_lag_seconds": "How late the last timer was. If it is high, processor time is short.",
    "mpreg_events_cut_off_total": "Events that were dropped because strategies answered each other without end.",
    "mpreg_frames_dropped_total": "Frames from the network that were not valid, and own frames that were too large.",
    "mpreg_frames_in_total": "Frames received.",
    "mpreg_frames_out_dropped_total": "Frames not sent: too much waited already, or the address was unknown.",
    "mpreg_frames_out_total": "Frames sent.",
    "mpreg_gossip_items": "Items that a pool keeps and compares by gossip.",
    "mpreg_http_answers_total": "Answers of the HTTP API and of this page, by their status.",
    "mpreg_http_connections_dropped_total": "Quiet HTTP connections that had to make room for new ones.",
    "mpreg_incarnation": "The node's incarnation: how often it had to prove that it is alive.",
    "mpreg_instances": "Instances of services by status. `scope` is as in `mpreg_services`.",
    "mpreg_items_rejected_total": "Gossip items and table deltas that were not valid.",
    "mpreg_breaker_ejections_total": "Times that a circuit breaker opened: for errors, timeouts, slow or unreachable.",
    "mpreg_request_retries_total": "Retries at another instance: those sent, and those that the retry budget refused.",
    "mpreg_service_records_cut_total": "Times that this node could not tell its hub how many clients serve what.",
    "mpreg_table_snapshots_total": "Whole tables that were sent to a member, because it was new or missed a delta.",
    "mpreg_jobs_total": "Jobs that this hub had put, given to workers, done, or given up as dead or as duplicates.",
    "mpreg_joins_refused_total": "Nodes that this hub refused, by the reason.",
    "mpreg_leader_changes_total": "How often a pool's consensus leader changed.",
    "mpreg_limit_exceeded_total": "Things that were dropped for a bound without an error to a caller, by the bound.",
    "mpreg_member_changes_total": "Changes of a pool's members: joined, suspect, refuted, failed and others.",
    "mpreg_messages_expired_total": "Messages for at-least-once delivery that were given up.",
    "mpreg_messages_in_custody": "Messages for at-least-once delivery that this node still keeps.",
    "mpreg_outbox_bytes": "Bytes that wait to be sent.",
    "mpreg_plugin_errors_total": "Errors in plugins.",
    "mpreg_plugin_info": "The plugins that are installed.",
    "mpreg_pool_members": "Members of a pool by status.",
    "mpreg_proposals_total": "Proposals that ended, by their outcome.",
    "mpreg_questions_dropped_total": "Questions to what decides for a pool from outside, dropped for want of room.",
    "mpreg_ready": "1 if the node takes requests.",
    "mpreg_records_rejected_total": "Records of members that were refused because they cannot be true.",
    "mpreg_replies_lost_total": "Replies that could not be delivered, because a node on their way back was gone.",
    "mpreg_replies_unexpected_total": "Replies that came after their request had ended.",
    "mpreg_requests_hedged_total": "Requests that were sent to a second place because the first was slow.",
    "mpreg_requests_pending": "Requests at this node that have no reply yet.",
    "mpreg_requests_total": "Requests that began at this node, by their outcome: `ok` or the error's code.",
    "mpreg_router_repeats_total": "How often a router sent a request back to a node that it had visited.",
    "mpreg_sends_skipped_total": "Messages that were not sent, because the member is gone or uses another strategy.",
    "mpreg_service_instances": "Instances by service and status: of the 32 worst services, and `mpreg.other`.",
    "mpreg_services": "Services by status: of the `federation` at the highest hubs, elsewhere those of the `node`.",
    "mpreg_state_bytes": "What the replicated keys of this node take, in bytes. New writes end at 268435456.",
    "mpreg_state_keys": "Replicated keys that this node holds.",
    "mpreg_state_dormant_dropped_total": "Dormant tombstones without room. A node that is away may restore such a key.",
    "mpreg_state_refused_total": "Writes to replicated keys that were refused, by the error's code.",
    "mpreg_strategy_info": "The strategies that run.",
    "mpreg_uptime_seconds": "Seconds since the node started.",
}

Numbers = Mapping[CounterKey, float]
"""(name, labels) -> value, as `NodeApi.counters` gives them."""

PROPOSAL_S_MAX = 300.0
"""No proposal takes longer. An older one was decided long ago, and this node is only catching up."""

SERIES_MAX = 64
"""Label values that one histogram keeps apart; all further ones are counted together as `other`."""

SECONDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
HOPS = (0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0)


class NodeMetrics(Collector):
    """The metrics of one node in a registry of its own, so that a process may run many nodes.

    What the program registers with `prometheus_client` is on the page of each of its nodes, beside the node's own.
    `plugins` is what `mpreg plugins list --output json` prints; `wall` the wall clock in seconds, against which the
    spread of gossip and the time of proposals are measured (so they are as true as the clocks of the two hosts agree).
    """

    def __init__(self, node: NodeApi, plugins: Json, wall: Callable[[], float] = time.time) -> None:
        self._node = node
        self._plugins = plugins if isinstance(plugins, list) else []
        self._wall = wall
        self._joined_s = wall() - node.status().node.uptime_seconds  # older gossip is catch-up, not latency
        self.counted: Counter[CounterKey] = Counter(OF_HTTP)
        self._gossip = Histogram("gossip_message_latency", "Seconds until news arrived here.", SECONDS)
        self._proposals = Histogram("consensus_proposal_time", "Seconds from a proposal to its end.", SECONDS)
        self._hops = Histogram("mpreg_gossip_hops", "Nodes that a gossip item passed on its way here.", HOPS, "pool")
        self._rtt = Histogram("mpreg_round_trip_seconds", "Round trips to members, in seconds.", SECONDS, "pool")
        self._requests = Histogram("mpreg_request_seconds", "Seconds of a request, by its outcome.", SECONDS, "outcome")
        self._request_hops = Histogram(
            "mpreg_request_hops", "Nodes on a request's way, by its outcome.", HOPS, "outcome"
        )
        self._services = ServiceMetrics()
        self._registry = CollectorRegistry()
        self._registry.register(self)

    def on_event(self, occurrence: Occurrence) -> None:
        """Observe one of the `MEASURED` events."""
        event, pool = occurrence.event, occurrence.pool
        if type(event) is RequestDone:
            self._requests.observe(event.duration_ns / NS_PER_S, event.outcome)
            self._request_hops.observe(event.hops, event.outcome)
            self._services.observe(event, self._wall())
        elif type(event) is RoundTrip:
            self._rtt.observe(event.rtt_ns / NS_PER_S, pool)
        elif type(event) is Delivered:
            born_s = event.born_ms * NS_PER_MS / NS_PER_S
            if born_s >= self._joined_s:
                self._gossip.observe(max(self._wall() - born_s, 0.0))
            self._hops.observe(event.hops, pool)
        elif type(event) is PoolJoined:
            self._joined_s = self._wall()
        elif type(event) is Decided:
            took_s = max(self._wall() - event.created_ms * NS_PER_MS / NS_PER_S, 0.0)
            if took_s <= PROPOSAL_S_MAX:
                self._proposals.observe(took_s)

    def exposition(self, accept: str) -> tuple[bytes, str]:
        """Return the page and its content type: OpenMetrics if the `Accept` header has it, else Prometheus text."""
        encoder, content_type = choose_encoder(accept)
        return encoder(self._registry), content_type

    def describe(self) -> list[Metric]:
        """Return no metrics, so that registering the collector does not call the node."""
        return []

    def collect(self) -> Iterator[Metric]:
        """Yield all metric families, at a scrape."""
        yield from _families({**self._gauges(), **self._node.counters(), **self.counted})
        for histogram in (
            self._gossip, self._proposals, self._hops, self._rtt, self._requests, self._request_hops
        ):  # fmt: skip
            yield histogram.family()
        yield from self._services.families(self._wall())
        yield from REGISTRY.collect()

    def _zeros(self, pools: Sequence[PoolStatus]) -> Numbers:
        """Return the counters that may not have counted yet."""
        policies = (str(policy) for plugin in self._plugins for policy in plugin.get("policies", ()))
        return zeros(pools, policies)

    def _gauges(self) -> Numbers:
        """Return the gauges from the node's status, and the counters that may not have counted yet."""
        status = self._node.status()
        node = status.node
        gauges = {
            **self._zeros(status.pools),
            ("mpreg_build_info", (("version", node.version),)): 1.0,
            ("mpreg_ready", ()): self._node.ready(),
            ("mpreg_draining", ()): node.state in ("draining", "stopped"),
            ("mpreg_uptime_seconds", ()): node.uptime_seconds,
            ("mpreg_incarnation", ()): node.incarnation,
            ("mpreg_child_hubs", ()): len(status.children),
            ("mpreg_attached", ()): status.parent_hub is not None or node.hub_tier == "global",
        }
        for plugin in self._plugins:
            about = tuple((key, str(plugin.get(key) or "")) for key in ("distribution", "name", "version"))
            gauges["mpreg_plugin_info", about] = 1.0
        for name, check in self._node.health().checks.items():
            gauges["mpreg_check_healthy", (("check", name),)] = check.status == "healthy"
        for pool in status.pools:
            for family, strategy in pool.strategies.items():
                gauges["mpreg_strategy_info", (("family", family), ("pool", pool.id), ("strategy", strategy))] = 1.0
            for word in ("alive", "suspect", "failed", "left"):
                gauges["mpreg_pool_members", (("pool", pool.id), ("status", word))] = getattr(pool, word)
        return gauges


def _families(numbers: Numbers) -> Iterator[Metric]:
    """Group samples into families by name. Series of one name share its labels; a missing one is empty."""
    by_name: dict[str, list[tuple[dict[str, str], float]]] = defaultdict(list)
    for (name, pairs), value in numbers.items():
        by_name[name].append((dict(pairs), value))
    for name, series in sorted(by_name.items()):
        keys = sorted({key for labels, _ in series for key in labels})
        is_counter = name.endswith("_total") and name not in _GAUGES_CALLED_TOTAL
        help_text = _HELP.get(name, f"{name.removeprefix('mpreg_').replace('_', ' ')}, as the node counts it.")
        family = (CounterMetricFamily if is_counter else GaugeMetricFamily)(name, help_text, labels=keys)
        for labels, value in series:
            family.add_metric([labels.get(key, "") for key in keys], value)
        yield family


class Histogram:
    """Counts by bucket, one series for each value of `label` (or a single one where there is no label).

    The library's own writes a `_created` series beside each, and only a switch for the whole process stops it.
    """

    def __init__(self, name: str, help_text: str, bounds: Sequence[float], label: str = "") -> None:
        self._name = name
        self._help = help_text
        self._bounds = tuple(bounds)
        self._label = label
        self._counts: dict[str, list[int]] = {}
        self._sums: dict[str, float] = {}
        if not label:
            self._series("")

    def observe(self, value: float, label: str = "") -> None:
        """Count one value, in the metric's unit."""
        counts = self._counts.get(label)
        if counts is None:
            label = label if len(self._counts) < SERIES_MAX else "other"
            counts = self._series(label)
        counts[bisect_left(self._bounds, value)] += 1
        self._sums[label] += value

    def family(self) -> HistogramMetricFamily:
        """Return the cumulative buckets and the sum of each series."""
        edges = [*(repr(bound) for bound in self._bounds), "+Inf"]
        family = HistogramMetricFamily(self._name, self._help, labels=[self._label] if self._label else [])
        for label, counts in sorted(self._counts.items()):
            buckets = list(zip(edges, map(float, accumulate(counts)), strict=True))
            family.add_metric([label] if self._label else [], buckets, self._sums[label])
        return family

    def _series(self, label: str) -> list[int]:
        if label not in self._counts:
            self._counts[label] = [0] * (len(self._bounds) + 1)
            self._sums[label] = 0.0
        return self._counts[label]
