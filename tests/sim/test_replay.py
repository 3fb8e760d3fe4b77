"""A node is a pure machine: with the same inputs it takes the same decisions, whatever runs in it."""

import msgspec
import pytest
from recorded import record

from mpreg_core import Address, Member, MemberChanged, Occurrence
from mpreg_recorder.event_search import EventSearch
from mpreg_recorder.replay import Replay, Step


def live_through_much(fed, lives):
    """Each node has a snapshot in the middle of this."""
    fed.grow()
    fed.world.run_until(fed.complete, 15)
    fed.request("c-us-1-1", "mpreg.echo", node="c-eu-2-1")
    fed.world.command("c-us-1-1", lambda core: core.replication.put("k", 1, "federation", None, None))
    fed.propose("r-us", "max_load", 0.8, scope="federation")
    for life in lives:
        life.snap()
    fed.world.crash("l-us-1")
    fed.request("c-us-2-1", "mpreg.echo", node="c-us-1-1")
    fed.world.run(30)
    fed.world.start("l-us-1")
    fed.world.leave("c-eu-1-1")
    fed.world.run(20)


@pytest.mark.slow
def test_a_replay_takes_the_same_decisions(fleet, combination):
    fed = fleet(combination=combination, loss=0.02)
    lives = record(fed.world)
    live_through_much(fed, lives)
    lives = [life for life in lives if life.segments]
    assert len(lives) == 12, "eleven nodes, and one of them twice"
    assert {life.id: life.differs() for life in lives if any(life.differs())} == {}


@pytest.mark.slow
def test_a_replay_that_hears_something_else_is_found_out(fleet):
    fed = fleet()
    lives = record(fed.world)
    fed.grow()
    fed.world.run(10)
    (hub,) = (life for life in lives if life.id == "r-us" and life.segments)
    assert hub.differs() == [None]
    del hub.segments[2]
    assert hub.differs() == [pytest.approx(hub.segments[2].begun_ns, abs=2e9)]


def test_a_replay_says_why_a_member_was_declared_failed(fleet):
    fed = fleet()
    lives = record(fed.world)
    fed.grow(regions=("us",), hubs=1)
    fed.world.run_until(fed.complete, 15)
    fed.world.crash("c-us-1-1")
    crashed_ns = fed.world.now_ns
    fed.world.run_until(lambda: fed.status("l-us-1", "local:l-us-1", "c-us-1-1") == "failed", 30)
    hub = [life for life in lives if life.id == "l-us-1"][-1]  # the world makes each node twice
    hub.log.flush()
    search = EventSearch()
    Replay(hub.snapshots[0][1]).run(hub.segments, search.observe)
    assert search.lines[-1].says.startswith("c-us-1-1 in local:l-us-1: failed")
    heard, *after = search.why()
    assert (heard.says[:28], heard.at_ns < crashed_ns) == ("c-us-1-1 was last seen, from", True)
    assert any(line.says.endswith("could not be reached: refused") for line in after)


@pytest.mark.slow
def test_only_what_happened_since_a_member_was_last_heard_explains_its_failure(fleet):
    fed = fleet()
    lives = record(fed.world)
    fed.grow(regions=("us",), hubs=1)
    fed.world.run_until(fed.complete, 15)
    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    fed.world.start("c-us-1-1")
    fed.world.run(10)
    frozen_ns = fed.world.now_ns
    fed.world.pause("c-us-1-1")
    fed.world.run_until(lambda: fed.status("l-us-1", "local:l-us-1", "c-us-1-1") == "failed", 30)
    hub = [life for life in lives if life.id == "l-us-1"][-1]
    hub.log.flush()
    search = EventSearch()
    Replay(hub.snapshots[0][1]).run(hub.segments, search.observe)
    heard, *after = search.why()
    assert frozen_ns - heard.at_ns < 1e9
    assert [line.says for line in after if "without a response" not in line.says] == []


@pytest.mark.slow
def test_a_replay_says_who_told_the_node_that_a_member_failed():
    search = EventSearch("c failed")
    frame = msgspec.msgpack.encode((1, 1, "b", None))
    failed = Member(
        id="c", incarnation=1, status="failed", tier="cluster", region="us", address=Address("c", 1), started_ms=1
    )
    news = MemberChanged("failed", failed, "suspect", "gossip")
    search.observe(Step(7, "on_frames", ("gossip", ("10.0.0.2", 8081), [frame]), [Occurrence(7, "a", "local:a", news)]))
    assert search.why()[-1] == (7, "b reported it by gossip")
