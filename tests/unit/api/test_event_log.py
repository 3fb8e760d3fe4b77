"""What a node logs of its own life."""

import io
import json
import logging

import pytest
from msgspec.structs import replace
from real_nodes import until
from registered import Registered

from mpreg_cli.program.log import configure
from mpreg_core.api.clusters import Cluster
from mpreg_core.api.node import Check, HealthReport
from mpreg_core.contracts.events import (
    ChannelRefused,
    ClusterChanged,
    CoreFailed,
    DecisionSkipped,
    FrameDropped,
    JoinRefused,
    JournalDamaged,
    LeaderChanged,
    MemberChanged,
    NodeStateChanged,
    Occurrence,
    ParentChanged,
    PoolJoined,
    PoolLeft,
    RequestDone,
    RollbackStarted,
    RoundTrip,
    StorageFailed,
    StrategyFailed,
    SuccessionChanged,
)
from mpreg_core.contracts.members import Address, Member
from mpreg_core.units import NS_PER_S
from mpreg_node.api.events.log import EventLogger

STRANDED = Check("degraded", {"reasons": ["no parent hub", "nobody answers"]})


def test_a_check_is_told_when_it_changes(caplog):
    caplog.set_level(logging.INFO, "mpreg.node")
    narrator = EventLogger()
    for check in (Check("healthy", {}), STRANDED, STRANDED, Check("unhealthy", {}), Check("healthy", {})):
        narrator.tell_health(HealthReport("healthy", {"hub": check}), 0)
    assert caplog.messages == [
        "health: hub is degraded: no parent hub; nobody answers",
        "health: hub is unhealthy: see /health",
        "health: hub is healthy again",
    ]


def test_a_check_that_stays_ill_is_told_again_every_day(caplog):
    narrator, hour_ns = EventLogger(), 3600 * NS_PER_S
    for hour in range(60):
        narrator.tell_health(
            HealthReport("healthy", {"hub": STRANDED, "storage": Check("healthy", {})}), hour * hour_ns
        )
    assert caplog.messages == ["health: hub is degraded: no parent hub; nobody answers"] * 3


@pytest.mark.parametrize(
    ("reason", "line"),
    [
        ("certificate", "no connection with {} on the gossip port: it is wrong"),
        ("impostor", "dropped 1 frames on the gossip port from {}: impostor: it is wrong"),
    ],
)
def test_a_wrong_certificate_is_told_once_a_minute_for_each_host(caplog, reason, line):
    narrator = EventLogger()
    for second in range(70):
        for host in ("10.0.0.8", "10.0.0.9"):
            event = FrameDropped("gossip", reason, f"{host}:{second}", 1, "it is wrong")
            narrator.tell(Occurrence(second * NS_PER_S, "n", "", event))
    places = ("10.0.0.8:0", "10.0.0.9:0", "10.0.0.8:60", "10.0.0.9:60")
    assert caplog.messages == [line.format(place) for place in places]


def test_a_cluster_that_fails_its_check_is_told_once(caplog):
    caplog.set_level(logging.INFO, "mpreg.node")
    hub = Registered()
    hub.registrations.register(Cluster(id="shop", services=("pay",), node="n"))
    for status, error in (("unhealthy", "refused"), ("unhealthy", "timed out"), ("healthy", "")):
        hub.registrations.record_check(replace(hub.registrations.get("shop"), status=status, check_error=error))
    for change in hub.told():
        EventLogger().tell(Occurrence(0, "hub", "", change))
    assert caplog.messages == ["instance shop is unhealthy: refused", "instance shop is healthy"]


ADDRESS = Address("127.0.0.1", 1, 2, 3, 4)
B = Member(id="b", incarnation=1, status="failed", tier="cluster", region="eu", address=ADDRESS, started_ms=0)
TOLD = [
    (
        MemberChanged("joined", replace(B, status="alive"), None, "gossip"),
        "discovery",
        "INFO",
        "b in regional:eu: joined (gossip)",
    ),
    (
        MemberChanged("joined", B, None, "remembered"),
        "discovery",
        "INFO",
        "b in regional:eu: failed before (remembered)",
    ),
    (
        MemberChanged("failed", B, "alive", "probe", "c"),
        "discovery",
        "WARNING",
        "b in regional:eu: failed (probe by c)",
    ),
    (MemberChanged("updated", B, "alive", "gossip"), "", "", ""),
    (ParentChanged("r1", None, ""), "discovery", "INFO", "attached to the hub r1"),
    (ParentChanged(None, "r1", "it left"), "discovery", "WARNING", "lost the hub r1: it left"),
    (PoolJoined("r1", 3), "discovery", "INFO", "joined regional:eu through r1"),
    (PoolJoined("", 1), "discovery", "INFO", "leads regional:eu"),
    (PoolLeft("the hub moved"), "discovery", "INFO", "left regional:eu: the hub moved"),
    (JoinRefused("hub-1", "full", ""), "discovery", "WARNING", "cannot join hub-1: full"),
    (JoinRefused("nobody", "full", "ask another"), "discovery", "WARNING", "cannot join: full; ask another"),
    (ClusterChanged("shop", "registered"), "", "", ""),
    (
        ClusterChanged("shop", "updated", "unhealthy", "refused"),
        "node",
        "WARNING",
        "instance shop is unhealthy: refused",
    ),
    (ClusterChanged("shop", "updated", "healthy"), "node", "INFO", "instance shop is healthy"),
    (NodeStateChanged("ready"), "node", "INFO", "the node is ready"),
    (
        JournalDamaged("state", "it is cut"),
        "node",
        "ERROR",
        "the journal state has lost acknowledged records: it is cut; check node.data_dir",
    ),
    (StorageFailed("no space"), "node", "ERROR", "the journal cannot be written: no space; durable writes are blocked"),
    (NodeStateChanged("draining", "asked to"), "node", "INFO", "the node is draining: asked to"),
    (
        ChannelRefused("b", "gossip", "epidemic/1-1", "plumtree/1-1"),
        "node",
        "INFO",
        "b runs plumtree/1-1 for gossip in regional:eu, this node epidemic/1-1",
    ),
    (
        RollbackStarted("etcd"),
        "node",
        "WARNING",
        "rolling back keys of regional:eu: etcd has lost their latest writes, as after a restore",
    ),
    (LeaderChanged("a", 7), "node", "INFO", "regional:eu follows a in term 7"),
    (LeaderChanged(None, 8), "node", "INFO", "regional:eu follows no leader in term 8"),
    (SuccessionChanged(True, "r1 is lost"), "node", "WARNING", "leads regional:eu from now on: r1 is lost"),
    (SuccessionChanged(False, "r1 is back"), "node", "WARNING", "stands by in regional:eu from now on: r1 is back"),
    (
        StrategyFailed("gossip", "ring", "KeyError", False),
        "node",
        "ERROR",
        "gossip ring in regional:eu: KeyError (restarted)",
    ),
    (
        StrategyFailed("gossip", "ring", "KeyError", True),
        "node",
        "ERROR",
        "gossip ring in regional:eu: KeyError (stopped)",
    ),
    (
        FrameDropped("gossip", "bad_body", "x:1", 3),
        "node",
        "WARNING",
        "dropped 3 frames on the gossip port from x:1: bad_body",
    ),
    (
        FrameDropped("gossip", "unknown_channel", "x:1", 3),
        "node",
        "DEBUG",
        "dropped 3 frames on the gossip port from x:1: unk",
    ),
    (
        CoreFailed("a timer", "KeyError", "", 1),
        "node",
        "ERROR",
        "internal error of mpreg or a plugin in a timer: KeyError; the input",
    ),
    (
        CoreFailed("a frame", "KeyError", "from b", 1),
        "node",
        "ERROR",
        "internal error of mpreg or a plugin in a frame, from b: KeyError",
    ),
    (DecisionSkipped("f/k", "truncated", 1), "node", "ERROR", "cannot decode what regional:eu has committed for f/k"),
    (RoundTrip("b", 5), "", "", ""),
]


@pytest.mark.parametrize(("event", "logger", "level", "line"), TOLD)
def test_an_event_is_told_in_one_line_of_its_weight_or_not_at_all(caplog, event, logger, level, line):
    caplog.set_level(logging.DEBUG, "mpreg")
    EventLogger().tell(Occurrence(0, "a", "regional:eu", event))
    if line:
        (record,) = caplog.records
        assert (record.name, record.levelname) == (f"mpreg.{logger}", level)
        assert record.getMessage().startswith(line)
    else:
        assert caplog.records == []


def test_each_line_is_one_json_object_with_date_event_node_and_pool():
    stream = io.StringIO()
    before = logging.getLogger().handlers[:], logging.getLogger().level
    try:
        configure("debug", "json", stream, "a")
        for event, *_ in TOLD:
            EventLogger().tell(Occurrence(0, "a", "regional:eu", event))
        EventLogger("a").tell_health(HealthReport("healthy", {"hub": STRANDED}), 0)
    finally:
        logging.getLogger().handlers[:], level = before
        logging.getLogger().setLevel(level)
    lines = [json.loads(line) for line in stream.getvalue().splitlines()]
    told = [type(event).__name__ for event, _, _, text in TOLD if text]
    assert [line["event"] for line in lines] == [*told, "HealthChanged"]
    assert {(line["node"], line.get("pool"), line["ts"][-1]) for line in lines[:-1]} == {("a", "regional:eu", "Z")}


def test_a_failed_request_is_told_with_its_trace_and_each_outcome_once_a_second(caplog):
    caplog.set_level(logging.INFO, "mpreg.node")
    narrator = EventLogger()
    for tenth, service, outcome in (
        (0, "pay", "ok"), (1, "pay", "timeout"), (2, "mail", "timeout"), (3, "pay", "no_route"),
        (4, "mpreg.locks.take", "conflict"), (11, "pay", "timeout"),
    ):  # fmt: skip
        trace = f"00-{tenth:032x}-{1:016x}-01"
        narrator.tell(Occurrence(tenth * NS_PER_S // 10, "a", "", RequestDone(service, outcome, 1, 1, trace)))
    assert [(line.message, int(line.trace_id, 16)) for line in caplog.records] == [
        ("a request for 'pay' ended with timeout", 1),
        ("a request for 'pay' ended with no_route", 3),
        ("a request for 'pay' ended with timeout", 11),
    ]


def test_a_flood_of_dropped_frames_is_told_once_a_minute_for_each_plane_and_reason(caplog):
    narrator = EventLogger()
    for second, plane, reason in (
        (0, "gossip", "bad_body"), (59, "gossip", "bad_body"), (59, "routing", "bad_body"), (59, "gossip", "oversized"),
        (61, "gossip", "bad_body"), (119, "gossip", "bad_body"), (121, "gossip", "bad_body"),
    ):  # fmt: skip
        narrator.tell(Occurrence(second * NS_PER_S, "a", "", FrameDropped(plane, reason, f"{second}", 1)))
    assert [line.partition(" from ")[2].partition(":")[0] for line in caplog.messages] == ["0", "59", "59", "61", "121"]


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_node_looks_at_its_health_as_often_as_configured(node, caplog):
    async with node("r", "regional", "us", monitoring={"health_check_interval": 0.01}):
        await until(lambda: any("health: hub is unhealthy: the node is joining" in line for line in caplog.messages))
