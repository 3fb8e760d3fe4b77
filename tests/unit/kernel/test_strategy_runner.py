"""A pool's machines in their place: what reaches them, what becomes of what they want, and when they are called."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.contracts.effects import Persist, Send
from mpreg_core.contracts.events import StrategyFailed
from mpreg_core.contracts.router import Forward, Target
from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.limits import DATAGRAM_BYTES_MAX
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS
from mpreg_node.features.messages.records import MessageRecord, message_item
from mpreg_node.kernel.actions import Transmit, WriteRecord
from mpreg_node.kernel.strategy_runner import REBUILD_WINDOW_NS, REBUILDS_MAX


@pytest.fixture
def fed(federation):
    return formed(federation, hubs=0)


@pytest.fixture
def stack(fed):
    """The global pool at `g`; its others are `r-eu` and `r-us`."""
    return fed.world.nodes["g"].core.state.own_pool()


def sent(fed, stack, hosted, effects):
    core = fed.world.nodes["g"].core
    core.step(fed.world.now_ns)
    hosted.apply(effects)
    return [action for action in core.finish() if isinstance(action, Transmit)]


def failures(fed):
    return [each.event for each in fed.world.nodes["g"].events if isinstance(each.event, StrategyFailed)]


def flood(stack, number, to=("r-eu",), lane="datagram"):
    """What the gossip strategy sends, with so many bytes in it."""
    item = message_item(MessageRecord("i", "t", bytes(number), "g"), 0)
    (send,) = stack.gossip.machine.on_publish(0, item)
    return Send(to, send.message, lane)


@pytest.mark.slow
@pytest.mark.parametrize(("number", "wanted", "lane"), [
    (10, "datagram", "datagram"), (10, "stream", "stream"), (DATAGRAM_BYTES_MAX, "datagram", "stream"),
])  # fmt: skip
def test_a_message_goes_as_a_datagram_if_it_is_to_and_fits_into_one(fed, stack, number, wanted, lane):
    (action,) = sent(fed, stack, stack.gossip, [flood(stack, number, lane=wanted)])
    assert (action.lane, action.plane, len(action.frame) <= DATAGRAM_BYTES_MAX) == (lane, "gossip", number == 10)
    assert [(to.host, to.port) for to in action.to] == [("r-eu", 1)]


@pytest.mark.slow
def test_who_left_is_sent_votes_alone_for_it_may_still_vote(fed, stack):
    stack.table.get("r-eu").member = replace(stack.table.member("r-eu"), status="left")
    to = ("g", "nobody", "r-eu", "r-us")
    (gossip,) = sent(fed, stack, stack.gossip, [flood(stack, 1, to)])
    (votes,) = sent(fed, stack, stack.consensus, [flood(stack, 1, to)])
    assert [[endpoint.host for endpoint in action.to] for action in (gossip, votes)] == [["r-us"], ["r-eu", "r-us"]]
    skipped = {plane: n for (name, labels), n in fed.world.nodes["g"].core.state.counters.items()
               if name == "mpreg_sends_skipped_total" for label, plane in labels if label == "plane"}  # fmt: skip
    assert skipped == {"gossip": 3, "consensus": 2}
    assert sent(fed, stack, stack.gossip, [flood(stack, 1, ("r-eu",))]) == []


@pytest.mark.slow
def test_effects_behind_a_record_wait_until_it_is_durable_and_those_before_do_not(fed, stack):
    core = fed.world.nodes["g"].core
    core.step(fed.world.now_ns)
    first, later, last = (flood(stack, number, ("r-eu",)) for number in (1, 2, 3))
    stack.consensus.apply([first, Persist(7, b"x"), later, Persist(8, b"y"), last])
    actions = core.finish()
    record = next(action for action in actions if isinstance(action, WriteRecord))
    assert [type(action) for action in actions] == [Transmit, WriteRecord]
    persisted = []
    stack.consensus.machine.on_persisted = lambda now_ns, token: persisted.append(token)
    after = core.on_persisted(fed.world.now_ns, record.journal, record.token)
    assert ([type(action) for action in after], persisted) == ([Transmit, WriteRecord], [7])
    assert core.on_persisted(fed.world.now_ns, record.journal, record.token) == []
    assert core.on_persisted(fed.world.now_ns, "another/consensus", after[1].token) == []
    assert len(core.on_persisted(fed.world.now_ns, record.journal, after[1].token)) == 1
    assert persisted == [7, 8]


@pytest.mark.slow
def test_after_a_router_broke_the_next_one_knows_the_pool(fed, stack):
    fed.world.run(3)
    fed.world.command("g", lambda core: stack.router.raised("route", KeyError("a bug")))
    fed.world.run(0.1)  # every few seconds, a router gets its view in any case
    assert isinstance(stack.router.machine.route(Target(node="r-eu"), frozenset(), "optimal"), Forward)


def test_only_a_consensus_engine_may_write_records(fed, stack):
    fed.world.command("g", lambda core: stack.gossip.apply([Persist(1, b"x")]))
    assert failures(fed)[0].error.startswith("expected Send, Emit or (consensus only) Persist, got Persist(")
    assert stack.consensus.journal.records() == ()


@pytest.mark.slow
def test_a_machine_is_called_when_its_time_has_come_and_not_before(fed, stack):
    called = []
    now_ns = fed.world.nodes["g"].core.state.now_ns
    for hosted, due_ns in zip(stack.hosted, (now_ns, now_ns + 1, now_ns - 5, NEVER_NS), strict=True):
        hosted.machine.on_deadline = lambda now_ns, family=hosted.part.family: called.append(family) or ()
        hosted.machine.next_deadline = lambda: now_ns + 50
        hosted.due_ns = due_ns
    for hosted in stack.hosted:
        hosted.on_deadline()
    assert called == ["failure_detector", "consensus"]
    assert [hosted.due_ns for hosted in stack.hosted] == [now_ns + 50, now_ns + 1, now_ns + 50, NEVER_NS]


def broken(stack, hosted):
    machine = hosted.machine
    machine.on_deadline = lambda now_ns: 1 / 0
    hosted.call("on_deadline")
    return machine


def test_a_machine_that_breaks_now_and_then_goes_on_for_ever(fed, stack):
    """More than three times within a minute, and it is stopped."""
    for _ in range(3 * REBUILDS_MAX):
        fed.world.command("g", lambda core: broken(stack, stack.gossip))
        assert not stack.gossip.stopped
        fed.world.nodes["g"].core.state.now_ns += REBUILD_WINDOW_NS // REBUILDS_MAX + 1
    for _ in range(REBUILDS_MAX):
        fed.world.command("g", lambda core: broken(stack, stack.gossip))
    assert (stack.gossip.stopped, stack.gossip.due_ns) == (True, NEVER_NS)
    assert broken(stack, stack.gossip) is stack.gossip.machine, "what is stopped is not called"


@pytest.mark.slow
def test_a_machine_that_is_built_anew_knows_the_members(fed, stack):
    fed.world.command("g", lambda core: broken(stack, stack.gossip))
    assert stack.gossip.machine.peers == ["r-eu", "r-us"]
    fed.world.command("g", lambda core: broken(stack, stack.router))
    fed.world.run(0.1)
    assert set(stack.router.machine.view.members) == {"g", "r-eu", "r-us"}


def test_a_machine_that_cannot_be_built_anew_is_stopped_and_the_node_goes_on(fed, stack):
    hosted = stack.gossip

    def fails(context):
        raise KeyError("no")

    create = hosted.part.create
    object.__setattr__(hosted.part, "create", fails)
    try:
        fed.world.command("g", lambda core: broken(stack, hosted))
    finally:
        object.__setattr__(hosted.part, "create", create)
    assert (hosted.stopped, hosted.due_ns) == (True, NEVER_NS)
    assert [event.stopped for event in failures(fed)] == [False, True]
    assert "cannot be rebuilt: KeyError: 'no'" in failures(fed)[1].error
    fed.world.run(1)


@pytest.mark.slow
def test_what_comes_on_a_channel_that_is_refused_is_dropped(fed, stack):
    core = fed.world.nodes["g"].core
    stack.refused["r-eu", "gossip"] = "another version"
    frame = FrameEncoder(stack.gossip.channel, "r-eu").encode(flood(stack, 1).message)
    before = stack.gossip.heard_ns
    core.on_frames(fed.world.now_ns + 5, "gossip", Endpoint("r-eu", 1), [frame])
    key = ("mpreg_frames_dropped_total", (("plane", "gossip"), ("reason", "channel_refused")))
    assert (core.state.counters.get(key), stack.gossip.heard_ns) == (1, before)
    stack.refused.clear()
    core.on_frames(fed.world.now_ns + 5, "gossip", Endpoint("r-eu", 1), [frame])
    assert (core.state.counters.get(key), stack.gossip.heard_ns) == (1, fed.world.now_ns + 5)


@pytest.mark.slow
def test_a_detector_hears_that_a_member_of_another_protocol_left_and_an_engine_counts_it(fed, stack):
    heard = {}
    for hosted in stack.hosted[:3]:
        hosted.machine.on_members = lambda now_ns, members, family=hosted.part.family: (
            heard.update({family: [member.status for member in members]}) or ()
        )
    stack.refused["r-eu", "failure_detector"] = stack.refused["r-eu", "consensus"] = "another version"
    stack.update_machines([stack.table.member("r-eu"), stack.table.member("r-us")])
    assert heard == {"failure_detector": ["left", "alive"], "gossip": ["alive"] * 2, "consensus": ["alive"] * 2}


@pytest.mark.slow
def test_a_node_that_left_waits_for_its_engine_alone_and_only_while_there_are_others(fed, stack):
    stack.consensus.machine.may_leave = lambda: False
    stack.vote_only()
    assert [hosted.stopped for hosted in stack.hosted] == [True, True, False, True]
    assert not stack.may_leave()
    stack.consensus.stopped = True
    assert stack.may_leave()
    stack.consensus.stopped = False
    for name in ("r-eu", "r-us"):
        stack.table.get(name).member = replace(stack.table.member(name), status="failed")
    assert stack.may_leave()
    assert {hosted.due_ns for hosted in stack.hosted if hosted is not stack.consensus} == {NEVER_NS}
