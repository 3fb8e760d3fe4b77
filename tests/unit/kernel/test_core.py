"""A node's steps: what the network, the disk and the operator tell it, and when it wants to be called."""

import pytest
from fleets import formed

from mpreg_core.contracts.events import LeaderChanged, Published
from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS, NS_PER_MS, NS_PER_S
from mpreg_node.features.messages.records import MessageRecord, message_item
from mpreg_node.kernel import kernel as module
from mpreg_node.kernel.actions import WriteRecord
from mpreg_node.kernel.bindings import NODE_JOURNAL, decode_remembered
from mpreg_node.kernel.timers import Scheduler


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=2, regions=("us",), hubs=1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("host", "port", "told"),
    [("l-us-1", port, ["l-us-1"]) for port in (1, 2, 3, 4)] + [("l-us-1", 5, []), ("g", 1, ["g"]), ("x", 1, [])],
)
def test_what_the_network_says_of_an_endpoint_concerns_the_member_there(fed, host, port, told):
    core, heard = fed.world.nodes["r-us"].core, []
    for stack in core.state.stacks.values():
        stack.detector.machine.on_evidence = lambda now_ns, peer, evidence: heard.append((peer, evidence)) or ()
    core.on_evidence(fed.world.now_ns, Endpoint(host, port), "reset")
    assert heard == [(name, "reset") for name in told]


@pytest.mark.slow
def test_a_detector_hears_of_a_members_frames_once_a_second(fed):
    core, heard = fed.world.nodes["g"].core, []
    core.state.own_pool().detector.machine.on_evidence = lambda now_ns, peer, evidence: (
        heard.append((core.state.now_ns // NS_PER_S, peer, evidence)) or ()
    )
    for _ in range(300):
        fed.world.run(0.01)
        fed.world.command("r-us", lambda core: core.messages.publish("t", b"1"))
    assert {(peer, evidence) for _, peer, evidence in heard} == {("r-us", "heard")}
    assert 2 <= len(heard) <= 4


@pytest.mark.slow
@pytest.mark.parametrize("life", ["ready", "draining", "stopped"])
def test_only_a_node_that_drains_can_resume(fed, life):
    node = fed.world.nodes["c-us-1-1"]
    act = {"ready": lambda now_ns: [], "draining": node.core.drain, "stopped": node.core.leave}[life]
    fed.world._do(node, act(fed.world.now_ns))
    assert node.core.state.phase == life
    before = node.core.state.incarnation
    fed.world._do(node, node.core.resume(fed.world.now_ns))
    assert node.core.state.phase == ("stopped" if life == "stopped" else "ready")
    assert node.core.state.incarnation == before + (life == "draining"), "the others hear of it"


@pytest.mark.slow
def test_a_node_that_lost_its_hub_while_it_drained_looks_for_another_one_first(fed):
    node = fed.world.nodes["c-us-1-1"]
    fed.world._do(node, node.core.drain(fed.world.now_ns))
    fed.world.crash("l-us-1")
    fed.world.run_until(lambda: not node.core.uplink.attached(), 10)
    fed.world._do(node, node.core.resume(fed.world.now_ns))
    assert node.core.state.phase == "joining"


@pytest.mark.slow
def test_what_a_restart_needs_is_written_as_soon_as_a_node_has_its_place(federation):
    fed = formed(federation, settle_s=0.1, regions=("us",), hubs=1)
    for node in fed.world.nodes.values():
        assert set(decode_remembered(node.disk.journals[NODE_JOURNAL]).keys) == set(node.core.state.stacks)


@pytest.mark.slow
def test_what_a_restart_needs_is_written_when_it_has_changed(fed):
    node = fed.world.nodes["c-us-1-1"]

    def writes(seconds):
        written = []
        do = fed.world._do
        fed.world._do = lambda at, actions: (
            written.extend(
                a for a in actions if at is node and isinstance(a, WriteRecord) and a.journal == NODE_JOURNAL
            )
            or do(at, actions)
        )
        fed.world.run(seconds)
        fed.world._do = do
        return written

    writes(30)
    assert writes(60) == []
    fed.world.command("c-us-1-1", lambda core: core.state.announce())
    (record,) = writes(30)
    assert record.checkpoint
    assert decode_remembered([record.record]).incarnation == node.core.state.incarnation
    assert decode_remembered(node.disk.journals[NODE_JOURNAL]).keys == {"local:l-us-1": node.core.state.own_pool().keys}


@pytest.mark.slow
def test_a_message_that_comes_twice_at_once_is_published_once(fed):
    """What one frame brings is known before the next one is read."""
    node, stack = fed.world.nodes["g"], fed.world.nodes["g"].core.state.own_pool()
    item = message_item(MessageRecord("x", "t", b"1", "r-us"), fed.world.wall_ms)
    (send,) = stack.gossip.machine.on_publish(fed.world.now_ns, item)
    frame = FrameEncoder(stack.gossip.channel, "r-us").encode(send.message)
    fed.world._do(node, node.core.on_frames(fed.world.now_ns, "gossip", Endpoint("r-us", 1), [frame, frame]))
    assert len([each for each in node.events if isinstance(each.event, Published)]) == 1


@pytest.mark.parametrize(("emitted", "handled", "cut_off"), [(0, 25, 0), (2, 10 + 16 * 25, 435)])
def test_only_events_that_multiply_are_cut_off_and_counted(fed, monkeypatch, emitted, handled, cut_off):
    monkeypatch.setattr(module, "EVENTS_PER_STEP_MAX", 10)
    core = fed.world.nodes["g"].core
    monkeypatch.setitem(core._events, LeaderChanged, [*core._events[LeaderChanged], *[core.state.emit] * emitted])
    core.step(fed.world.now_ns)
    for _ in range(25):
        core.state.emit(core.state.own_pool(), LeaderChanged("g", 1))
    core.finish()
    assert core.state.counters["mpreg_leader_changes_total", (("pool", "global"),)] == handled
    assert core.state.counters.get(("mpreg_events_cut_off_total", ()), 0) == cut_off


def test_one_event_may_cause_any_number_of_others(fed, monkeypatch):
    monkeypatch.setattr(module, "EVENTS_PER_STEP_MAX", 10)
    core = fed.world.nodes["g"].core

    def fan_out(stack, event):
        for _ in range(100 * (event.term == 1)):
            core.state.emit(stack, LeaderChanged("g", 2))

    monkeypatch.setitem(core._events, LeaderChanged, [*core._events[LeaderChanged], fan_out])
    fed.world.command("g", lambda core: core.state.emit(core.state.own_pool(), LeaderChanged("g", 1)))
    assert core.state.counters["mpreg_leader_changes_total", (("pool", "global"),)] == 101


@pytest.mark.slow
def test_time_never_goes_back_for_a_node(fed):
    core = fed.world.nodes["g"].core
    now_ns = core.state.now_ns
    for at_ns, seen_ns in ((now_ns + 5, now_ns + 5), (now_ns - 5, now_ns + 5)):
        core.step(at_ns)
        core.finish()
        assert core.state.now_ns == seen_ns


class Part:
    """One of the node's parts with a deadline."""

    due_ns = NEVER_NS


@pytest.mark.slow
def test_a_node_wants_to_be_called_when_the_first_of_its_parts_does(fed):
    core = fed.world.nodes["g"].core
    state, stack = core.state, core.state.own_pool()
    far_ns = state.now_ns + 1_000 * NS_PER_S
    core.on_deadline(state.now_ns)
    for hosted in stack.hosted:
        hosted.due_ns = NEVER_NS
    part, core._timers = Part(), Scheduler(state)
    core._timers.add([core.joining, core.hierarchy, core._persist_round, part])
    core._persist_round.due_ns = core.joining.due_ns = state.review_ns = far_ns
    assert core.next_deadline() == far_ns
    for set_ns, deadline_ns in (
        (lambda at: setattr(core.joining, "due_ns", at), far_ns - 1),
        (lambda at: setattr(stack.gossip, "due_ns", at), far_ns - 2),
        (lambda at: setattr(core._persist_round, "due_ns", at), far_ns - 3),
        (lambda at: setattr(part, "due_ns", at), far_ns - 4),
    ):
        set_ns(deadline_ns)
        assert core.next_deadline() == deadline_ns


@pytest.mark.slow
def test_a_part_is_called_when_its_time_has_come_and_not_before(fed):
    core, called = fed.world.nodes["g"].core, []
    part, now_ns = Part(), fed.world.now_ns
    part.on_deadline = lambda: called.append(core.state.now_ns) or setattr(part, "due_ns", NEVER_NS)
    core._timers.add([part])
    part.due_ns = now_ns + 5
    for later_ns in (0, 4, 5, 6):
        core.on_deadline(now_ns + later_ns)
    assert called == [now_ns + 5]


@pytest.mark.slow
def test_the_hub_above_hears_soon_of_what_members_serve(fed):
    fed.world.command("c-us-1-1", lambda core: core.registry.serve("pay"))
    took_s = fed.world.run_until(lambda: fed.world.nodes["g"].core.requests.locator.regions("pay"), 5)
    assert took_s < 300 * NS_PER_MS / NS_PER_S
