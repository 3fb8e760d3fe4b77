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

from mpreg_admin_http.metrics.request_batches import Batch, add_to_buckets
from mpreg_admin_http.metrics.service_metrics import RecentServices, ServiceMetrics
from mpreg_admin_http.metrics.zeros import OF_HTTP, zeros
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
    RoundTrip,
)
from mpreg_node import CounterKey
from mpreg_node.api.running_node import starting_listeners

MEASURED = (RoundTrip, Delivered, PoolJoined, Decided)
"""The events that feed a histogram, or that set from when on it counts."""

# The guide prints this name for a gauge; every other `_total` is a counter.
_GAUGES_CALLED_TOTAL = frozenset({"federation_nodes_total"})

_HELP = {
    "federation_nodes_healthy": "Nodes of `federation_nodes_total` that are alive and not draining.",
    "federation_nodes_total": "Nodes of the federation that have not left, as the hubs count them.",
    "membership_failures_total": "Members declared failed in this node's pools.",
    "mpreg_attached": "1 if the node is attached to a parent hub, or needs none.",
    "mpreg_breakers_open": "Circuit breakers of this node that are open or half-open, by reason.",
    "mpreg_build_info": "The running version, as a label. Always 1.",
    "mpreg_bytes_in_total": "Bytes received in frames.",
    "mpreg_bytes_out_total": "Bytes sent in frames.",
    "mpreg_backup_overdue": "1 if the pool's newest scheduled backup is too old or missing.",
    "mpreg_backup_timestamp_seconds": "When the pool's newest scheduled backup was taken, in Unix time, or 0.",
    "mpreg_certificate_expiry_timestamp_seconds": "When the node's certificate expires, in Unix time. Only with TLS.",
    "mpreg_certificate_renewal_overdue": "1 in the last sixth of its life, at most the last 14 days. Only with TLS.",
    "mpreg_security_warning": "1 while `mpreg doctor` has a warning of this `kind` about the node's credentials.",
    "mpreg_check_healthy": "1 if the health check is healthy.",
    "mpreg_child_hubs": "Hubs and nodes attached to this hub.",
    "mpreg_client_strangers_total": "Messages from clients that have not completed the handshake.",
    "mpreg_access_refused_total": "Calls without the needed grant or role. Unless `enforced`, they went ahead.",
    "mpreg_clients_forbidden_total": "Client calls denied because of the caller's role.",
    "mpreg_clients_refused_total": "Client connections refused, by error code.",
    "mpreg_cluster_checks_total": "Health checks of registered instances, by outcome.",
    "mpreg_consul_blocking_queries": "Blocking queries that wait on the port of `consul`. Only if it is on.",
    "mpreg_consul_connections_dropped_total": "Idle connections closed at the limit of `consul`. Only if it is on.",
    "mpreg_consul_responses_total": "Responses of `consul`, by HTTP `status`. Only if it is on.",
    "mpreg_dns_dropped_total": "Evicted TCP connections and unsent datagrams of `dns`, by `reason`. Only if it is on.",
    "mpreg_dns_queries_total": "Queries of `dns`, by `outcome`, such as nxdomain or malformed. Only if it is on.",
    "mpreg_core_errors_total": "Internal errors of mpreg. Each is logged, and the node continues.",
    "mpreg_draining": "1 while the node is draining.",
    "mpreg_event_loop_lag_seconds": "Delay of the last timer, in seconds. A high value means CPU starvation.",
    "mpreg_events_cut_off_total": "Events dropped to break an endless event loop between strategies.",
    "mpreg_failures_tolerated": "Nodes, zones or regions (`domain`) that a pool can lose and keep its quorum.",
    "mpreg_frames_dropped_total": "Invalid inbound frames, and oversized outbound frames.",
    "mpreg_frames_in_total": "Frames received.",
    "mpreg_frames_out_dropped_total": "Outbound frames dropped: send queue full, or a live peer is unreachable.",
    "mpreg_frames_out_total": "Frames sent.",
    "mpreg_gateway_connections_dropped_total": "Idle connections closed at the limit of `gateway`. Only if it is on.",
    "mpreg_gateway_errors_total": "Requests that `gateway` refused or failed, by error `code`. Only if it is on.",
    "mpreg_gateway_reports_lost_total": "Outcomes of `gateway` that missed a hub's breakers.",
    "mpreg_gateway_requests_total": "Responses that `gateway` relayed, by `path`: direct or hubs. Only if it is on.",
    "mpreg_gateway_responses_cut_off_total": "Responses through `gateway` that broke off. Only if it is on.",
    "mpreg_gossip_items": "Items in a pool's gossip replica.",
    "mpreg_http_answers_total": "Responses of the HTTP API and the metrics endpoint, by status code.",
    "mpreg_http_connections_dropped_total": "Idle HTTP connections closed at the connection limit.",
    "mpreg_hub_missing": "1 for a `hub` of a `pool` that has failed or was shut down. A hub gives 0 for itself.",
    "mpreg_incarnation": "The node's SWIM incarnation number. It grows when the node refutes a suspicion.",
    "mpreg_instances": "Instances of services by status. `scope` is as in `mpreg_services`.",
    "mpreg_items_rejected_total": "Gossip items and table deltas that were not valid.",
    "mpreg_breaker_ejections_total": "Openings of circuit breakers: errors, timeouts, rejections, slow, unreachable.",
    "mpreg_request_retries_total": "Retries at another instance: those sent, and those that the retry budget refused.",
    "mpreg_service_records_cut_total": "Service reports to the parent hub that were truncated.",
    "mpreg_table_snapshots_total": "Full table snapshots sent to a member that was new or missed a delta.",
    "mpreg_dead_letters": "Jobs in the dead-letter queues of a pool.",
    "mpreg_jobs_without_worker": "Waiting jobs in those queues of a pool that have had no worker for 15 s.",
    "mpreg_jobs_total": "Jobs at this hub: enqueued, delivered, acknowledged, dead-lettered or deduplicated.",
    "mpreg_joins_refused_total": "Join requests that this hub refused, by reason.",
    "mpreg_leader_changes_total": "Changes of a pool's consensus leader.",
    "mpreg_limit_exceeded_total": "Items dropped at a limit without an error to a caller, by limit.",
    "mpreg_member_changes_total": "Changes of a pool's members: joined, suspect, refuted, failed and others.",
    "mpreg_messages_expired_total": "At-least-once messages that expired undelivered.",
    "mpreg_messages_in_custody": "At-least-once messages stored at this node until acknowledged.",
    "mpreg_outbox_bytes": "Bytes in the send queues.",
    "mpreg_plugin_errors_total": "Errors in plugins.",
    "mpreg_plugin_info": "The installed plugins, as labels. Always 1.",
    "mpreg_pool_members": "Members of a pool by status.",
    "mpreg_proposals_total": "Completed proposals, by outcome.",
    "mpreg_questions_dropped_total": "Requests to an external consensus store, such as etcd, dropped at a full queue.",
    "mpreg_ready": "1 if the node is ready to accept requests, and none of its listeners is starting.",
    "mpreg_records_rejected_total": "Member records rejected as invalid.",
    "mpreg_replies_lost_total": "Replies dropped because a node on the return path was gone.",
    "mpreg_replies_unexpected_total": "Replies that arrived after their request had ended.",
    "mpreg_requests_hedged_total": "Hedged requests: sent to a second instance because the first was slow.",
    "mpreg_requests_pending": "Requests in flight at this node.",
    "mpreg_requests_total": "Requests that originated at this node, by outcome: `ok` or an error code.",
    "mpreg_router_repeats_total": "Routing loops: a router chose a node that the request had visited.",
    "mpreg_sends_skipped_total": "Messages that were not sent, because the member is gone or uses another strategy.",
    "mpreg_service_concurrency_limit": "Sum of the limits of this node's instances in use. 0 if one has no limit now.",
    "mpreg_service_declines_per_second": "Requests that this node's instances declined, over the last 30 to 60 s.",
    "mpreg_service_queue_seconds": "Mean queue time at this node's instances, over the last 30 to 60 s.",
    "mpreg_service_requests_in_flight": "Requests that this node's instances are handling.",
    "mpreg_service_requests_waiting": "Requests in the queues of this node's instances.",
    "mpreg_service_shed_total": "Requests from this node that found an instance full: refused, moved or cross_region.",
    "mpreg_service_demand": "Calls that began at this node, and run or wait: of 1,000 services, and `mpreg.other`.",
    "mpreg_service_instances": "Instances by service and status: of the 32 worst services, and `mpreg.other`.",
    "mpreg_services": "Services by status: of the `federation` at the highest hubs, elsewhere those of the `node`.",
    "mpreg_state_bytes": "Size of the replicated keys, in bytes. New writes are refused at 268435456.",
    "mpreg_shortcuts_lost_total": "Paths of shortcuts that broke, or could not be opened. The tree takes over.",
    "mpreg_state_keys": "Replicated keys that this node holds.",
    "mpreg_state_dormant_dropped_total": "Dormant tombstones evicted. A node that rejoins may resurrect such a key.",
    "mpreg_state_refused_total": "Writes to replicated keys that were refused, by error code.",
    "mpreg_strategy_info": "The running strategies, as labels. Always 1.",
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

    Each node's page also has the metrics that the embedding program registers with `prometheus_client`.
    `plugins` is what `mpreg plugins list --output json` prints; `wall` the wall clock in seconds, against which the
    spread of gossip and the time of proposals are measured (so they are as true as the clocks of the two hosts agree).
    """

    def __init__(self, node: NodeApi, plugins: Json, wall: Callable[[], float] = time.time) -> None:
        self._node = node
        self._plugins = plugins if isinstance(plugins, list) else []
        self._wall = wall
        self._joined_s = wall() - node.status().node.uptime_seconds  # older gossip is catch-up, not latency
        self.counted: Counter[CounterKey] = Counter(OF_HTTP)
        self._gossip = Histogram("gossip_message_latency", "Gossip propagation delay, in seconds.", SECONDS)
        self._proposals = Histogram("consensus_proposal_time", "Duration of a proposal, in seconds.", SECONDS)
        self._hops = Histogram("mpreg_gossip_hops", "Hops of a gossip item from its origin to this node.", HOPS, "pool")
        self._rtt = Histogram("mpreg_round_trip_seconds", "Round-trip time to members, in seconds.", SECONDS, "pool")
        self._requests = Histogram(
            "mpreg_request_seconds", "Request latency in seconds, by outcome.", SECONDS, "outcome"
        )
        self._request_hops = Histogram("mpreg_request_hops", "Nodes on a request's route, by outcome.", HOPS, "outcome")
        self._services = ServiceMetrics()
        self._recent = RecentServices()
        self._registry = CollectorRegistry()
        self._registry.register(self)

    def on_event(self, occurrence: Occurrence) -> None:
        """Observe one of the `MEASURED` events."""
        event, pool = occurrence.event, occurrence.pool
        if type(event) is RoundTrip:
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

    def on_requests(self, batch: Batch) -> None:
        """Observe requests that have ended."""
        self._requests.observe_sorted(batch.durations_ns, NS_PER_S, batch.outcome)
        self._request_hops.observe(batch.hops, batch.outcome, len(batch.durations_ns))
        self._services.observe(batch, self._wall())
        self._recent.observe(batch, self._wall())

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
        yield self._recent.family(self._wall())
        yield from REGISTRY.collect()

    def _zeros(self, pools: Sequence[PoolStatus]) -> Numbers:
        """Return the counters that may not have counted yet."""
        policies = [str(policy) for plugin in self._plugins for policy in plugin.get("policies", ())]
        strategies = (it for plugin in self._plugins for it in plugin.get("strategies", ()))
        return zeros(pools, [*policies, *(it["name"] for it in strategies if it["family"] == "balancer")])

    def _gauges(self) -> Numbers:
        """Return the gauges from the node's status, and the counters that may not have counted yet."""
        status = self._node.status()
        node = status.node
        gauges = {
            **self._zeros(status.pools),
            ("mpreg_build_info", (("version", node.version),)): 1.0,
            ("mpreg_ready", ()): self._node.ready() and not starting_listeners(self._node),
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

    def observe(self, value: float, label: str = "", times: int = 1) -> None:
        """Count a value, in the metric's unit."""
        label = self._admit(label)
        self._counts[label][bisect_left(self._bounds, value)] += times
        self._sums[label] += value * times

    def observe_sorted(self, values: Sequence[int], per_unit: int, label: str = "") -> None:
        """Count sorted values, of which `per_unit` make the metric's unit."""
        label = self._admit(label)
        add_to_buckets(self._counts[label], self._bounds, values, per_unit)
        self._sums[label] += sum(values) / per_unit

    def _admit(self, label: str) -> str:
        if label not in self._counts:
            label = label if len(self._counts) < SERIES_MAX else "other"
            self._series(label)
        return label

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
