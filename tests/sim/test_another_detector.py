"""The silences of a recording are given to another failure detector, to see whether it would have decided better."""

from types import SimpleNamespace

import msgspec
import pytest
from recorded import record

from mpreg_core import Address, InvalidInputError, Member, MemberChanged, Occurrence, PluginError, ns, seconds
from mpreg_node.features.swap.record import Pick
from mpreg_recorder.comparison import as_json, compare, detector_of, lines_of, options_of
from mpreg_recorder.event_search import EventSearch
from mpreg_recorder.reachability import Reachability
from mpreg_recorder.replay import Replay, Step
from mpreg_recorder.serialization import installed


def judged(life, name):
    """Its lowest pool, by member."""
    life.log.flush()
    replay = Replay(life.snapshots[0][1])
    reachability = Reachability(replay.core)
    replay.run(life.segments, reachability.observe)
    reachability.end()
    comparison = next(iter(compare(replay.core, reachability, name)))
    return comparison, {each.member: each for each in comparison.members}


def hub_while_one_stood_still(fleet, node, for_s, then_s):
    """What the only local hub recorded."""
    fed = fleet()
    lives = record(fed.world)
    fed.grow(regions=("us",), hubs=1)
    fed.world.run_until(fed.complete, 15)
    fed.world.run(10)
    fed.world.pause(node)
    fed.world.run(for_s)
    fed.world.resume(node)
    fed.world.run(then_s)
    return [life for life in lives if life.id == "l-us-1"][-1]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["phi", "swim"])
def test_both_detectors_find_a_member_that_crashed_and_accuse_nobody_else(fleet, name):
    fed = fleet()
    lives = record(fed.world)
    fed.grow(regions=("us",), hubs=1)
    fed.world.run_until(fed.complete, 15)
    fed.world.run(10)
    crashed_ns = fed.world.now_ns
    fed.world.crash("c-us-1-1")
    fed.world.run(20)
    fed.world.start("c-us-1-1")
    fed.world.run(10)
    hub = [life for life in lives if life.id == "l-us-1"][-1]
    comparison, members = judged(hub, name)
    assert (comparison.was, comparison.name, [*members]) == ("swim", name, ["c-us-1-1"])
    crashed = members["c-us-1-1"]
    (silence,) = crashed.silences
    assert seconds(silence.begun_ns - crashed_ns) == pytest.approx(0.5, abs=0.5)
    assert seconds(silence.ended_ns - crashed_ns) == pytest.approx(20, abs=1)
    assert silence.restarted
    for accusations in (crashed.recorded, crashed.tried):
        assert [each.status for each in accusations] == ["failed"], "its host refuses the connection"
        assert 0 <= seconds(accusations[0].at_ns - silence.begun_ns) < 10


def test_a_detector_with_more_patience_does_not_accuse_a_member_that_was_slow(fleet):
    hub = hub_while_one_stood_still(fleet, "c-us-1-1", 3, 20)
    for name, says in (("swim", "suspect at 00:00:12.274"), ("phi", "nothing")):
        comparison, members = judged(hub, name)
        assert [*members] == ["c-us-1-1"]
        lines = [*lines_of(as_json(comparison, lambda at_ns: f"2026-12-24T00:00:{seconds(at_ns):06.3f}"))]
        assert lines[0] == f"local:l-us-1: swim as recorded, and {name} in a model"
        assert lines[2] == "    did not respond from 00:00:11.071 to 00:00:14.010: it had not failed"
        assert lines[3:] == ["    swim: suspect at 00:00:12.071", f"    {name}: {says}"]


@pytest.mark.slow
def test_a_node_that_stood_still_is_not_said_to_have_answered(fleet):
    _, members = judged(hub_while_one_stood_still(fleet, "l-us-1", 10, 5), "swim")
    (silence,) = members["l-us-1"].silences
    assert seconds(silence.ended_ns - silence.begun_ns) == pytest.approx(10, abs=0.5)
    assert "failed" in [each.status for each in members["l-us-1"].tried], "the others waited in vain"


@pytest.mark.slow
def test_each_detector_is_named_that_ran_in_the_recording(fleet):
    fed = fleet()
    lives = record(fed.world)
    fed.grow(regions=("us",), hubs=1)
    fed.world.run_until(fed.complete, 15)
    fed.world.run(10)

    def begin(core, answer):
        swaps = core.plugin_features["swap"]
        swaps.swap(answer, "local:l-us-1", "failure_detector", Pick("phi"), within_ns=30_000_000_000)

    token, results = fed.world.ask("l-us-1", begin), fed.world.nodes["l-us-1"].results
    fed.world.run_until(lambda: token in results, 40)
    swapped_ns = fed.world.now_ns
    fed.world.run(5)
    hub = [life for life in lives if life.id == "l-us-1"][-1]
    comparison, _ = judged(hub, "phi")
    ((at_ns, strategy),) = comparison.swaps
    assert (comparison.was, strategy) == ("swim and phi", "phi")
    assert seconds(swapped_ns - at_ns) == pytest.approx(0, abs=1)

    replay = Replay(hub.snapshots[0][1])
    search = EventSearch("runs phi", core=replay.core)
    replay.run(hub.segments, search.observe)
    assert search.lines[-1] == (at_ns, "local:l-us-1 runs phi as its failure_detector from now on")


@pytest.mark.slow_except_first
@pytest.mark.parametrize(("previous", "silent_s"), [(None, [(1, 5)]), ("left", [])])
def test_a_member_is_silent_also_while_the_node_changes_its_pool(previous, silent_s):
    member = Member(
        id="c", incarnation=1, status="failed", tier="cluster", region="us", address=Address("c", 1), started_ms=1
    )
    stack = SimpleNamespace(pool="local:a", table=[], detector=SimpleNamespace(part=None))
    state = SimpleNamespace(lowest_first=lambda: [stack], members_at=lambda endpoint: [(stack, member)], wall_ms=0)
    reachability = Reachability(SimpleNamespace(state=state, next_deadline=lambda: 10**12))
    probe = SimpleNamespace(plane="membership", to=["c:1"])
    joined = Occurrence(0, "a", "local:a", MemberChanged("joined", member, previous, "welcome"))
    frame = msgspec.msgpack.encode((1, 1, "c", None))
    for at_s, name, arguments, actions in (
        (1, "on_deadline", (), [probe]),
        (2, "on_deadline", (), [probe]),
        (4, "on_deadline", (), [joined]),
        (5, "on_frames", ("membership", ("c", 1), [frame]), []),
    ):
        reachability.observe(Step(ns(at_s), name, arguments, actions))
    assert [(seconds(each.begun_ns), seconds(each.ended_ns)) for each in reachability.silences["c"]] == silent_s


def test_a_silence_begins_when_the_member_could_not_be_reached():
    """Else a detector that takes the refused connection as a sign seems to accuse a member that answers."""
    member = Member(
        id="c", incarnation=1, status="failed", tier="cluster", region="us", address=Address("c", 1), started_ms=1
    )
    stack = SimpleNamespace(pool="local:a", table=[], detector=SimpleNamespace(part=None))
    state = SimpleNamespace(lowest_first=lambda: [stack], members_at=lambda endpoint: [(stack, member)], wall_ms=0)
    reachability = Reachability(SimpleNamespace(state=state, next_deadline=lambda: 10**12))
    probe = SimpleNamespace(plane="membership", to=["c:1"])
    reachability.observe(Step(ns(1), "on_evidence", (("c:1", "refused"),), []))
    for at_s in (2, 3, 4):
        reachability.observe(Step(ns(at_s), "on_deadline", (), [probe]))
    reachability.end()
    assert [seconds(each.begun_ns) for each in reachability.silences["c"]] == [1]


def test_options_that_both_detectors_have_are_those_of_the_recorded_one():
    swim, phi = (installed().find("failure_detector", name).spec for name in ("swim", "phi"))
    options = options_of(phi, swim.options(probe_interval=0.2, indirect_checks=1))
    assert options == phi.options(probe_interval=0.2)


@pytest.mark.parametrize(
    ("spec", "error"),
    [
        ("gossip=hybrid", "a recording lacks the messages that another gossip strategy would have sent"),
        ("consensus=raft", "lacks the votes that another engine would have needed"),
        ("phi", r"expected membership=NAME, got 'phi'"),
        ("membership=phy", "phi"),
    ],
)
def test_what_a_recording_cannot_judge_is_refused_with_the_reason(spec, error):
    with pytest.raises((InvalidInputError, PluginError), match=error):
        detector_of(spec)
