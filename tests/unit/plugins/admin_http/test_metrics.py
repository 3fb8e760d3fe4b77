"""Metrics: what a scrape prints, from events and from the node's api."""

import shutil
import subprocess

import pytest
from msgspec import structs
from prometheus_client.parser import text_string_to_metric_families

from mpreg_admin_http.metrics.metrics import MEASURED, SERIES_MAX, Histogram, NodeMetrics
from mpreg_admin_http.metrics.request_batches import batches_of
from mpreg_core import (
    Address,
    Check,
    Decided,
    Delivered,
    HealthReport,
    Member,
    NodeStatus,
    Occurrence,
    PoolJoined,
    PoolStatus,
    RequestDone,
    RoundTrip,
)
from mpreg_core.api.node import Status

GUIDE = {
    "federation_nodes_total": "gauge",
    "federation_nodes_healthy": "gauge",
    "gossip_message_latency": "histogram",
    "consensus_proposal_time": "histogram",
    "membership_failures_total": "counter",
}


def member(id, status="alive", *, draining=False):
    return Member(
        id=id, incarnation=1, status=status, tier="local", region="eu", address=Address("h"), started_ms=0,
        draining=draining,
    )  # fmt: skip


class FakeNode:
    def __init__(self):
        pools = [PoolStatus("p", "local", 2, 2, 0, 0, 0, "a", {"gossip": "epidemic"})]
        self.now = Status(NodeStatus("a", "eu", "local", 7, 2.5, "0.1.0", "ready", "f", None), pools, "r", ["c", "d"])
        self.counted = {}

    def status(self):
        return self.now

    def health(self):
        return HealthReport("degraded", {"hub": Check("degraded", {}), "storage": Check("healthy", {})})

    def ready(self):
        return True

    def counters(self):
        return {("federation_nodes_total", ()): 3.0, ("federation_nodes_healthy", ()): 2.0} | self.counted


@pytest.fixture
def node():
    return FakeNode()


@pytest.fixture
def metrics(node):
    plugins = [{"name": "swim", "distribution": "mpreg-detector-swim", "version": "0.1.0", "status": "loaded"}]
    return NodeMetrics(node, plugins, wall=lambda: 100.0)


def scrape(metrics):
    """(name, labels) -> value of every sample; the types of the families."""
    text = metrics.exposition("")[0].decode()
    families = list(text_string_to_metric_families(text))
    samples = {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in families
        for sample in family.samples
    }
    types = dict(line.split()[2:] for line in text.splitlines() if line.startswith("# TYPE"))
    return samples, types


def happen(metrics, event, at_ns=0):
    assert type(event) in (*MEASURED, RequestDone), "the service asks the node for no others"
    occurrence = Occurrence(at_ns, "a", "p", event)
    metrics.on_event(occurrence)
    for batch in batches_of([occurrence]):
        metrics.on_requests(batch)


@pytest.mark.slow
def test_the_guides_five_names_are_there_from_the_first_scrape(metrics):
    samples, types = scrape(metrics)
    assert GUIDE.items() <= types.items()
    assert samples["membership_failures_total", ()] == 0
    assert samples["gossip_message_latency_count", ()] == 0


@pytest.mark.slow
def test_the_members_of_a_pool_are_counted_by_status(node, metrics):
    pool = structs.replace(node.now.pools[0], members=4, alive=2, failed=1, left=1)
    node.now = structs.replace(node.now, pools=[pool, structs.replace(pool, id="q", alive=1)])
    samples, _ = scrape(metrics)
    assert samples["mpreg_pool_members", (("pool", "p"), ("status", "alive"))] == 2
    assert samples["mpreg_pool_members", (("pool", "p"), ("status", "failed"))] == 1
    assert samples["mpreg_pool_members", (("pool", "p"), ("status", "suspect"))] == 0
    assert samples["mpreg_pool_members", (("pool", "q"), ("status", "alive"))] == 1


def test_what_the_node_counts_is_printed_by_its_name_alone(node, metrics):
    node.counted = {
        ("mpreg_frames_dropped_total", (("plane", "gossip"), ("reason", "oversized"))): 3,
        ("mpreg_outbox_bytes", ()): 12,
        ("mpreg_some_new_thing_total", ()): 5,
        ("membership_failures_total", ()): 2,
    }
    samples, types = scrape(metrics)
    assert samples["mpreg_frames_dropped_total", (("plane", "gossip"), ("reason", "oversized"))] == 3
    assert types["mpreg_frames_dropped_total"] == "counter"
    assert types["mpreg_outbox_bytes"] == "gauge"
    assert types["mpreg_some_new_thing_total"] == "counter"
    assert samples["membership_failures_total", ()] == 2


@pytest.mark.slow
def test_a_number_of_the_nodes_own_takes_the_place_of_ours(node, metrics):
    node.counted = {("federation_nodes_total", ()): 5_000}
    samples, types = scrape(metrics)
    assert samples["federation_nodes_total", ()] == 5_000
    assert types["federation_nodes_total"] == "gauge"
    assert metrics.exposition("")[0].count(b"# TYPE federation_nodes_total ") == 1


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("event", "sample", "value"),
    [
        (Delivered("k", 1, b"", "b", 99_750, 3), ("gossip_message_latency_sum", ()), 0.25),
        (Delivered("k", 1, b"", "b", 101_000, 3), ("gossip_message_latency_sum", ()), 0.0),  # clocks disagree
        (Delivered("k", 1, b"", "b", 0, 3), ("mpreg_gossip_hops_sum", (("pool", "p"),)), 3.0),
        (RoundTrip("b", 20_000_000), ("mpreg_round_trip_seconds_sum", (("pool", "p"),)), 0.02),
        (RequestDone("s", "ok", 2, 5_000_000), ("mpreg_request_seconds_sum", (("outcome", "ok"),)), 0.005),
        (RequestDone("s", "timeout", 2, 1), ("mpreg_request_hops_sum", (("outcome", "timeout"),)), 2.0),
    ],
)
def test_an_event_is_measured(metrics, event, sample, value):
    happen(metrics, event)
    assert scrape(metrics)[0][sample] == pytest.approx(value)


@pytest.mark.slow
def test_what_a_pool_knew_before_this_node_came_is_no_slow_news(node, metrics):
    def count():
        return scrape(metrics)[0]["gossip_message_latency_count", ()]

    started_ms = round((100 - node.now.node.uptime_seconds) * 1000)
    happen(metrics, Delivered("k", 1, b"", "b", started_ms - 1, 3))
    assert count() == 0
    happen(metrics, Delivered("k", 2, b"", "b", started_ms + 1, 3))
    assert count() == 1
    happen(metrics, PoolJoined("b", 2))
    happen(metrics, Delivered("k", 3, b"", "b", 99_999, 3))
    assert count() == 1


@pytest.mark.slow
def test_proposals_are_timed_but_for_those_that_ended_before_this_node_began(metrics):
    for created_ms in (98_000, 96_000, 101_000, -300_000):
        happen(metrics, Decided("x", "k", b"", "a", "committed", {}, 1, created_ms))
    samples, _ = scrape(metrics)
    assert samples["consensus_proposal_time_count", ()] == 3
    assert samples["consensus_proposal_time_sum", ()] == 6.0


def test_buckets_are_cumulative_and_a_value_on_an_edge_is_below_it():
    histogram = Histogram("h", "Help.", (1.0, 2.0))
    for value in (0.5, 1.0, 1.5, 9.0):
        histogram.observe(value)
    buckets = {s.labels["le"]: s.value for s in histogram.family().samples if s.name == "h_bucket"}
    assert buckets == {"1.0": 2, "2.0": 3, "+Inf": 4}


def test_a_label_without_bound_is_cut_off():
    histogram = Histogram("h", "Help.", (1.0,), "outcome")
    for number in range(SERIES_MAX + 50):
        histogram.observe(0.5, f"code-{number}")
    counts = {s.labels["outcome"]: s.value for s in histogram.family().samples if s.name == "h_count"}
    assert len(counts) == SERIES_MAX + 1
    assert counts["other"] == 50


@pytest.mark.slow
def test_open_metrics_comes_when_it_is_asked_for_and_has_no_created_series(metrics):
    happen(metrics, RoundTrip("b", 1))
    text, text_type = metrics.exposition("text/plain")
    open_text, open_type = metrics.exposition("application/openmetrics-text; version=1.0.0")
    assert text_type.startswith("text/plain")
    assert open_type.startswith("application/openmetrics-text")
    assert open_text.endswith(b"# EOF\n")
    assert b"_created" not in text + open_text


@pytest.mark.slow
def test_two_nodes_of_one_process_keep_their_numbers_apart(metrics):
    other = NodeMetrics(FakeNode(), [])
    happen(other, RoundTrip("b", 1))
    assert ("mpreg_round_trip_seconds_count", (("pool", "p"),)) not in scrape(metrics)[0]


@pytest.mark.slow
def test_the_strategies_of_each_pool_are_told(node, metrics):
    samples, _ = scrape(metrics)
    for pool in node.now.pools:
        for family, strategy in pool.strategies.items():
            labels = (("family", family), ("pool", pool.id), ("strategy", strategy))
            assert samples["mpreg_strategy_info", labels] == 1


@pytest.mark.slow
def test_the_node_and_its_place_are_told(node, metrics):
    samples, _ = scrape(metrics)
    plugin = (("distribution", "mpreg-detector-swim"), ("name", "swim"), ("version", "0.1.0"))
    assert samples["mpreg_plugin_info", plugin] == 1
    assert samples["mpreg_check_healthy", (("check", "hub"),)] == 0
    assert samples["mpreg_check_healthy", (("check", "storage"),)] == 1
    strategy = (("family", "gossip"), ("pool", "p"), ("strategy", "epidemic"))
    assert (samples["mpreg_strategy_info", strategy], samples["mpreg_build_info", (("version", "0.1.0"),)]) == (1, 1)
    names = ("ready", "draining", "uptime_seconds", "incarnation", "child_hubs")
    assert [samples[f"mpreg_{name}", ()] for name in names] == [1, 0, 2.5, 7, 2]
    assert samples["mpreg_attached", ()] == 1
    node.now = structs.replace(node.now, parent_hub=None)
    assert scrape(metrics)[0]["mpreg_attached", ()] == 0


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed")
def test_promtool_finds_nothing_in_our_own_names(node, metrics):
    node.counted = {("mpreg_frames_in_total", (("plane", "gossip"),)): 3, ("mpreg_outbox_bytes", ()): 12}
    happen(metrics, RequestDone("s", "ok", 2, 5_000_000))
    checked = subprocess.run(
        ["promtool", "check", "metrics"], input=metrics.exposition("")[0], capture_output=True, timeout=20, check=False
    )
    assert [line for line in checked.stderr.decode().splitlines() if line.startswith("mpreg_")] == []
