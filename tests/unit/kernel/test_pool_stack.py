"""What a record, a verdict or a good-bye changes at a node, and whom the node tells."""

from functools import partial

import pytest
from msgspec.structs import replace

from mpreg_core.contracts.consensus import Proposal
from mpreg_core.contracts.events import ChannelRefused, ClusterChanged, MemberChanged, Verdict
from mpreg_core.contracts.members import Address, Speaks
from mpreg_core.frames.codec import FrameEncoder, MessageDecoder, decode_frame
from mpreg_core.names import Endpoint
from mpreg_node.features.registry.registry import read_service_record, service_item
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.frames import Goodbye, Welcome
from mpreg_node.kernel.pool_stack import GOODBYES, LEAVING_NS
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_testkit.conformance.stand_ins import Decree

CONTROL = MessageDecoder((Welcome, Goodbye))


@pytest.fixture
def fed(federation):
    """Region us with one local hub, which has two nodes."""
    made = federation()
    made.grow(regions=("us",), hubs=1, clusters=2)
    assert made.world.run_until(made.complete, 10) < 5
    return made


def events_of(fed, node, kind):
    return [each.event for each in fed.world.nodes[node].events if isinstance(each.event, kind)]


def told(fed, node, act):
    """Do something at a node, and give core's own messages that it would send, by receiver."""
    core = fed.world.nodes[node].core
    core.step(fed.world.now_ns)
    act(core)
    frames = [
        (endpoint.host, decode_frame(action.frame))
        for action in core.finish()
        if isinstance(action, Transmit) and action.plane == "membership"
        for endpoint in action.to
    ]
    return [(host, CONTROL.decode(frame.body)) for host, frame in frames if frame.channel == CONTROL_CHANNEL]


def pool_of(fed, node):
    return fed.world.nodes[node].core.state.own_pool()


# what members serve


@pytest.mark.slow
def test_the_pool_follows_what_a_member_serves(fed):
    for act in (
        lambda core: core.registry.serve("pay"),
        lambda core: core.registry.serve("bill"),
        lambda core: core.registry.unserve("pay"),
        lambda core: core.registry.unserve("bill"),
    ):
        fed.world.command("c-us-1-1", act)
        fed.world.run(1)
        served = fed.world.nodes["c-us-1-1"].core.registry.own_instance()
        known = fed.world.nodes["l-us-1"].core.registry.instances()
        assert [cluster.services for cluster in known] == ([served.services] if served else [])
    changes = [event.change for event in events_of(fed, "l-us-1", ClusterChanged)]
    assert changes == ["registered", "updated", "updated", "deregistered"]


@pytest.mark.slow
def test_of_two_records_of_what_a_member_serves_the_later_one_counts_in_whatever_order_they_come(fed):
    fed.world.command("c-us-1-1", lambda core: core.registry.serve("pay"))
    fed.world.run(1)
    core, stack = fed.world.nodes["l-us-1"].core, pool_of(fed, "l-us-1")
    held = read_service_record(stack.items.get("c/c-us-1-1").payload)

    def comes(**more):
        record = replace(held, instance=replace(held.instance, services=("other",)), **more)
        item = service_item(record, fed.world.wall_ms)
        is_news = stack.items.is_news(item)
        fed.world.command("l-us-1", lambda core: core.registry._on_record(stack, item))
        assert bool(core.directory.offers("other")) is is_news
        return is_news

    assert core.directory.offers("pay")
    assert not comes(sequence=held.sequence)
    assert not comes(incarnation=held.incarnation - 1, sequence=held.sequence + 5)
    assert comes(incarnation=held.incarnation + 1, sequence=0)


# leaving


@pytest.mark.slow
def test_a_good_bye_goes_straight_to_the_hub_and_to_those_who_were_there_first(fed):
    for number in range(3, 8):
        fed.add(f"c-us-1-{number}", "cluster", "us", "l-us-1")
        fed.world.run(0.5)
    fed.world.run_until(fed.complete, 10)
    sent = told(fed, "c-us-1-2", lambda core: core.state.own_pool().say_goodbye())
    assert [host for host, _ in sent] == ["l-us-1", "c-us-1-1", "c-us-1-3", "c-us-1-4"]
    assert len(sent) == GOODBYES
    assert {(goodbye.pool, goodbye.member.id, goodbye.member.status) for _, goodbye in sent} == {
        ("local:l-us-1", "c-us-1-2", "left")
    }


@pytest.mark.slow
def test_a_good_bye_counts_only_from_the_member_itself_and_for_a_pool_that_both_are_in(fed):
    stack = pool_of(fed, "l-us-1")
    record = stack.table.member("c-us-1-1")
    gone = pool_of(fed, "c-us-1-1")._proofs.sign(replace(record, status="left"))
    for source, pool, member in (
        ("c-us-1-2", stack.pool, gone),
        ("c-us-1-1", "local:other", gone),
        ("c-us-1-1", stack.pool, replace(record, status="failed")),
    ):
        goodbye = partial(fed.world.nodes["l-us-1"].core.state.on_goodbye, source, Goodbye(pool, member))
        fed.world.command("l-us-1", lambda core, goodbye=goodbye: goodbye())
        assert stack.table.member("c-us-1-1").status == "alive"
    fed.world.command("l-us-1", lambda core: core.state.on_goodbye("c-us-1-1", Goodbye(stack.pool, gone)))
    assert stack.table.member("c-us-1-1").status == "left"
    assert "c-us-1-1" not in stack.voters.ids


@pytest.mark.slow
def test_who_left_is_told_so_if_it_still_sends_after_a_while_at_the_place_from_where_it_sends(fed):
    stack = pool_of(fed, "l-us-1")
    gone = replace(stack.table.member("c-us-1-1"), status="left")
    entry, sender = stack.table.get("c-us-1-1"), Endpoint("there", 9)
    told(fed, "l-us-1", lambda core: stack.take(gone, "gossip", is_proven=True))
    assert told(fed, "l-us-1", lambda core: stack.on_heard(entry, sender)) == []
    fed.world.now_ns += LEAVING_NS + 1
    ((host, welcome),) = told(fed, "l-us-1", lambda core: stack.on_heard(entry, sender))
    assert (host, welcome.joins, [member.id for member in welcome.members]) == ("there", False, ["c-us-1-1", "l-us-1"])
    assert welcome.members[0].status == "left"


@pytest.mark.slow
def test_who_left_is_not_told_so_on_a_connection_for_consensus_where_nobody_listens_for_it(fed):
    stack = pool_of(fed, "l-us-1")
    gone = replace(stack.table.member("c-us-1-1"), status="left")
    told(fed, "l-us-1", lambda core: stack.take(gone, "gossip", is_proven=True))
    fed.world.now_ns += LEAVING_NS + 1
    frame = FrameEncoder(stack.consensus.channel, "c-us-1-1").encode(
        Decree(Proposal("1", "key", b"v", "c-us-1-1", 0, 1), 1)
    )
    core = fed.world.nodes["l-us-1"].core
    actions = core.on_frames(fed.world.now_ns, "consensus", Endpoint("c-us-1-1", 8083), [frame])
    assert stack.table.get("c-us-1-1").heard_ns == fed.world.now_ns
    assert [each for each in actions if isinstance(each, Transmit) and each.plane == "membership"] == []


@pytest.mark.slow
def test_a_member_that_does_not_remember_that_it_left_is_told_so_where_it_is_now(fed):
    """It began anew without its disk, so its record is below the one of its good-bye."""
    stack = pool_of(fed, "l-us-1")
    before = replace(stack.table.member("c-us-1-1"), incarnation=7, status="left")
    told(fed, "l-us-1", lambda core: stack.take(before, "gossip", is_proven=True))
    place = Address("elsewhere", 1, 2, 3, 4)
    again = replace(before, incarnation=1, status="alive", address=place, started_ms=before.started_ms + 1)
    ((host, welcome),) = told(fed, "l-us-1", lambda core: stack.take(again, "gossip"))
    assert (host, welcome.members[0]) == ("elsewhere", before)
    above = replace(again, incarnation=8)
    assert told(fed, "l-us-1", lambda core: stack.take(above, "gossip")) == [], "it knows: its record is above"
    told(fed, "l-us-1", lambda core: stack.take(replace(above, status="left"), "gossip", is_proven=True))
    old = replace(again, started_ms=before.started_ms)
    assert told(fed, "l-us-1", lambda core: stack.take(old, "gossip")) == [], "an old record on its way"


@pytest.mark.slow
def test_a_node_that_left_does_not_refute_that_it_is_gone(fed):
    core, stack = fed.world.nodes["c-us-1-1"].core, pool_of(fed, "c-us-1-1")
    fed.world.command("c-us-1-1", lambda core: stack.say_goodbye())
    before = core.state.incarnation
    failed = replace(core.state.own_record("local"), status="failed", incarnation=before + 1)
    fed.world.command("c-us-1-1", lambda core: stack.take(failed, "gossip"))
    fed.world.command("c-us-1-1", lambda core: stack.on_verdict(Verdict("c-us-1-1", "failed", before, "probe")))
    assert core.state.incarnation == before


@pytest.mark.slow
def test_the_members_that_a_welcome_names_are_not_told_to_their_own_pool_again(fed):
    stack, published = pool_of(fed, "c-us-1-1"), []
    stack.gossip.machine.on_publish = lambda now_ns, item: published.append(item) or ()
    new = replace(stack.table.member("c-us-1-2"), id="new", address=Address("new", 1, 2))
    fed.world.command("c-us-1-1", lambda core: stack.take_page(Welcome(stack.pool, (new,))))
    assert (published, stack.items.get("m/new") is not None) == ([], True)


# verdicts


@pytest.mark.slow
def test_a_member_whose_id_appears_elsewhere_is_told_at_its_own_place(fed):
    stack = pool_of(fed, "l-us-1")
    held = stack.table.member("c-us-1-1")
    place = Address("elsewhere", 1, 2, 3, 4)
    other = replace(held, incarnation=held.incarnation + 1, started_ms=held.started_ms + 1, address=place)
    ((host, welcome),) = told(fed, "l-us-1", lambda core: stack.take(other, "gossip", is_proven=True))
    assert (host, welcome.members[0]) == ("c-us-1-1", other)


@pytest.mark.slow
def test_a_detector_that_accuses_an_incarnation_that_nobody_knows_begins_again_with_the_one_that_is_known(fed):
    stack = pool_of(fed, "l-us-1")
    held, heard = stack.table.member("c-us-1-1"), []
    stack.detector.machine.on_members = lambda now_ns, members: heard.extend(members) or ()
    for status, incarnation, told_again in (("failed", 5, [held]), ("alive", 5, []), ("suspect", 9, [held])):
        verdict = Verdict(held.id, status, held.incarnation + incarnation, "probe")
        fed.world.command("l-us-1", lambda core, verdict=verdict: stack.on_verdict(verdict))
        assert heard == told_again
        heard.clear()
    assert stack.table.member("c-us-1-1") == held
    for name in ("nobody", "l-us-1"):
        verdict = Verdict(name, "failed", 99, "probe")
        fed.world.command("l-us-1", lambda core, verdict=verdict: stack.on_verdict(verdict))
    assert [member.id for member in heard if member.id != "l-us-1"] == []


@pytest.mark.slow
def test_a_member_that_answers_though_it_is_held_for_dead_is_told_so_and_nobody_hears_a_verdict_twice(fed):
    stack, heard = pool_of(fed, "l-us-1"), []
    held = stack.table.member("c-us-1-1")
    stack.detector.machine.on_members = lambda now_ns, members: heard.extend(members) or ()
    sent = []
    for status in ("failed", "failed", "alive"):
        verdict = Verdict(held.id, status, held.incarnation, "probe")
        sent.append([host for host, _ in told(fed, "l-us-1", lambda core, verdict=verdict: stack.on_verdict(verdict))])
    assert (sent, [member.status for member in heard]) == ([[], [], ["c-us-1-1"]], ["failed"])


@pytest.mark.slow
def test_a_pool_counts_as_changed_if_members_come_or_go_and_not_if_they_change(fed):
    stack = pool_of(fed, "l-us-1")
    held = stack.table.member("c-us-1-1")
    changes = (({"tags": {"a": "b"}}, False), ({"status": "failed"}, True))
    for number, (change, is_change) in enumerate(changes, start=1):
        before = stack.changed_ns
        fed.world.run(0.1)
        changed = replace(held, incarnation=held.incarnation + number, **change)
        fed.world.command("l-us-1", lambda core, changed=changed: stack.take(changed, "gossip", is_proven=True))
        assert (stack.changed_ns > before) is is_change


@pytest.mark.slow
def test_who_left_before_a_node_came_is_no_news_to_it(fed):
    fed.world.leave("c-us-1-1")
    fed.world.run(5)
    fed.add("late", "cluster", "us", "l-us-1")
    fed.world.run(5)
    assert pool_of(fed, "late").table.member("c-us-1-1").status == "left"
    seen = {(event.member.id, event.change) for event in events_of(fed, "late", MemberChanged)}
    assert seen >= {("c-us-1-2", "joined"), ("l-us-1", "joined")}
    assert "c-us-1-1" not in {member for member, _ in seen}


@pytest.mark.slow
def test_a_failure_is_counted_once_and_told_with_its_cause(fed):
    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    state = fed.world.nodes["l-us-1"].core.state
    assert state.counters["membership_failures_total", ()] == 1
    assert state.counters["mpreg_member_changes_total", (("change", "failed"), ("pool", "local:l-us-1"))] == 1
    (failed,) = [event for event in events_of(fed, "l-us-1", MemberChanged) if event.change == "failed"]
    assert (failed.member.id, failed.previous) == ("c-us-1-1", "alive")
    assert "c-us-1-1" in state.own_pool().voters.ids, "failing does not make a pool smaller"


@pytest.mark.slow
def test_a_node_gets_above_what_is_said_of_it_in_all_its_pools(fed):
    core = fed.world.nodes["l-us-1"].core
    fed.world.command("l-us-1", lambda core: core.state.announce(above=40))
    fed.world.run(1)
    assert core.state.incarnation == 41
    fed.world.command("l-us-1", lambda core: core.state.announce(above=3))
    fed.world.run(1)
    known = {stack.table.member("l-us-1").incarnation for node in fed.world.nodes.values()
             for stack in node.core.state.stacks.values() if stack.table.get("l-us-1")}  # fmt: skip
    assert known == {42}


# protocols


def test_a_member_is_spoken_to_again_when_it_speaks_a_version_that_both_know(fed):
    stack = pool_of(fed, "l-us-1")
    for low, high, is_refused in ((2, 3, True), (2, 4, True), (1, 3, False), (0, 1, False), (0, 0, True)):
        held = stack.table.member("c-us-1-1")
        speaks = tuple(Speaks(s.family, s.strategy, low, high) if s.family == "gossip" else s for s in held.speaks)
        changed = replace(held, incarnation=held.incarnation + 1, speaks=speaks)
        told(fed, "l-us-1", lambda core, changed=changed: stack.take(changed, "gossip", is_proven=True))
        assert (("c-us-1-1", "gossip") in stack.refused) is is_refused, (low, high)
    fed.world.run(0.1)


@pytest.mark.slow
def test_a_protocol_that_differs_is_told_once(fed):
    stack = pool_of(fed, "l-us-1")
    for _ in range(3):
        held = stack.table.member("c-us-1-1")
        other = replace(held, incarnation=held.incarnation + 1, speaks=(Speaks("gossip", "other", 1, 1),))
        fed.world.command("l-us-1", lambda core, other=other: stack.take(other, "gossip", is_proven=True))
    assert [event.theirs for event in events_of(fed, "l-us-1", ChannelRefused)] == ["other/1-1"]


# voters


@pytest.mark.slow
@pytest.mark.parametrize(
    ("node", "pool", "changes", "votes"),
    [
        ("l-us-1", "local:l-us-1", {"id": "c", "home": "l-us-1"}, True),
        ("l-us-1", "local:l-us-1", {"id": "c", "home": None}, True),
        ("l-us-1", "local:l-us-1", {"id": "c", "home": "l-us-2"}, False),
        ("l-us-1", "local:l-us-1", {"id": "c", "home": None, "status": "failed"}, True),
        ("l-us-1", "local:l-us-1", {"id": "c", "home": None, "status": "left"}, False),
        ("l-us-1", "local:l-us-1", {"id": "l-us-1", "status": "left"}, True),
        ("r-us", "regional:us", {"tier": "local"}, True),
        ("r-us", "regional:us", {"tier": "local", "status": "left"}, False),
        ("r-us", "regional:us", {"tier": "local", "region": "eu"}, False),
        ("r-us", "regional:us", {"tier": "regional", "status": "left"}, True),
        ("r-us", "regional:us", {"tier": "regional", "status": "left", "region": "eu"}, False),
        ("r-us", "regional:us", {"tier": "regional", "status": "left", "stands_by_for": "r"}, False),
        ("g", "global", {"tier": "regional", "region": "eu"}, True),
        ("g", "global", {"tier": "regional", "status": "left"}, False),
        ("g", "global", {"tier": "global", "status": "left"}, False),
    ],
)
def test_who_is_at_home_in_a_pool_votes_until_it_leaves_and_the_hub_always(fed, node, pool, changes, votes):
    """The hub comes back: the pool has its name."""
    state = fed.world.nodes[node].core.state
    assert state.stacks[pool].is_to_vote(replace(state.own_record("local"), **changes)) is votes


@pytest.mark.slow
def test_a_crowd_of_members_is_told_to_the_engine_a_few_times_and_in_the_end_completely(fed, monkeypatch):
    """Each time, it takes longer the more members there are: one frame could keep a hub busy for minutes."""
    monkeypatch.setattr("mpreg_node.kernel.pool_stack.MANY", 5)
    stack = fed.world.nodes["l-us-1"].core.state.own_pool()
    epoch, me = stack.voters.epoch, stack.table.member("l-us-1")
    crowd = [replace(me, id=f"x{number}", tier="cluster", parent="l-us-1", home=None) for number in range(100)]
    fed.world.command("l-us-1", lambda core: [stack.take(member, "gossip") for member in crowd])
    fed.world.run(0.1)
    assert {member.id for member in crowd} < set(stack.voters.ids)
    assert stack.voters.epoch - epoch <= 5
