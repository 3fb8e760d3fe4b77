"""How a node looks for a hub: whom it asks, how often, and what it tells people meanwhile."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.contracts.events import JoinRefused, NodeStateChanged, Occurrence, ParentChanged
from mpreg_core.contracts.members import Address
from mpreg_core.frames.codec import MessageDecoder, decode_frame
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.frames import Hello, Refused, WhoIsThere
from mpreg_node.kernel.hierarchy import join as module
from mpreg_node.kernel.hierarchy.join import CHECK_NS, FIRST_WAIT_NS, HOME_TRIES, REFUSED_LOG_NS, STAND_IN_NS
from mpreg_node.kernel.hierarchy.uplink import MOVED_NS, MOVING_NS
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_node.wire.hub_summary import HubSummary
from mpreg_testkit.sim.world import address_of

CONTROL = MessageDecoder((Hello, WhoIsThere))


def hub(name, tier="local", **more):
    at = Address(name, 1, 2)
    return HubSummary(hub=name, tier=tier, region="us", address=at, incarnation=1, sequence=0, **more)


class Seeker:
    """A node whose questions nobody answers but the test."""

    def __init__(self, federation, tier="cluster", parent="home", **more):
        fed = federation()
        self.core = fed.add("me", tier, "us", parent, **more).core
        self.joining, self.state = self.core.joining, self.core.state
        self.now_ns = fed.world.now_ns
        self.events, self.hellos = [each.event for each in fed.world.nodes["me"].events], []

    def finish(self):
        """Whom it asked in this step."""
        asked = []
        for action in self.core.finish():
            if isinstance(action, Occurrence):
                self.events.append(action.event)
            elif isinstance(action, Transmit) and decode_frame(action.frame).channel == CONTROL_CHANNEL:
                message = CONTROL.decode(decode_frame(action.frame).body)
                if isinstance(message, Hello):
                    self.hellos.append(message)
                    asked += [endpoint.host for endpoint in action.to]
        return asked

    def asks(self):
        """Whom it asks when it next does."""
        self.now_ns = max(self.now_ns, self.joining.due_ns)
        self.core.step(self.now_ns)
        self.joining.on_deadline()
        return self.finish()

    def hears(self, *hubs):
        self.core.step(self.now_ns)
        self.joining.book.learn(hubs)

    def told(self, kind):
        return [event for event in self.events if isinstance(event, kind)]


SEEDS = (address_of("seed"),)


def test_it_asks_its_home_hub_and_the_seeds_more_and_more_seldom(federation):
    seeker = Seeker(federation, seeds=SEEDS)
    waits_s = []
    for _ in range(7):
        before_ns = seeker.now_ns
        assert seeker.asks() == ["home", "seed"]
        waits_s.append((seeker.now_ns - before_ns) / NS_PER_S)
    assert waits_s == [pytest.approx(wait_s, rel=0.21) for wait_s in (0.5, 1, 2, 4, 5, 5, 5)]
    hello = seeker.hellos[-1]
    assert (hello.federation, hello.member.id, hello.wants, hello.has_hub) == ("test", "me", "local", False)


def test_if_these_do_not_answer_it_asks_others_one_at_a_time_and_then_those_who_may_know_more(federation):
    seeker = Seeker(federation)
    seeker.hears(hub("a"), hub("b"), hub("home"), hub("r1", "regional"), hub("r2", "regional"), hub("g", "global"))
    seeker.hears(hub("r3", "regional"))
    tries = [seeker.asks() for _ in range(HOME_TRIES + 4)]
    assert tries == [
        *([["home"]] * (HOME_TRIES - 1)),
        ["home", "a"],
        ["home", "b"],
        ["home", "a", "r1", "r2", "r3"],
        ["home", "b", "g"],
        ["home", "a", "r3", "g"],
    ]


def test_a_node_that_only_heard_of_hubs_asks_them_at_once(federation):
    seeker = Seeker(federation, parent=None)
    seeker.hears(hub("a"), hub("b", draining=True))
    assert [seeker.asks() for _ in range(3)] == [["a"], ["b"], ["a"]]


@pytest.mark.parametrize(
    ("more", "hubs", "by", "refusal", "plan"),
    [
        (
            {"parent": None}, (), "nobody",
            "no_hub: this node of tier leaf knows no hub to join (set node.parent_hub or federation.seeds)",
            "it knows no other hub to try",
        ),
        (
            {"seeds": SEEDS}, (), "home",
            "no_answer: no hub answers at home:2, seed:2 (start it, compare the keys, or correct "
            "node.parent_hub, federation.peers or federation.seeds)",
            "next it tries home at home:2, seed:2",
        ),
        (
            {"parent": None, "seeds": SEEDS}, (), "seed:2",
            "no_answer: no hub answers at seed:2 (start it, compare the keys, or correct "
            "node.parent_hub, federation.peers or federation.seeds)",
            "next it tries seed:2",
        ),
        (
            {"parent": None}, [hub("a"), *(hub(f"r{number}", "regional") for number in range(4))], "nobody",
            "no_answer: none of the known hubs responds (start one of them)",
            "next it tries a at a:2, r0 at r0:2, r1 at r1:2 and 1 more",
        ),
    ],
)  # fmt: skip
def test_it_says_why_it_has_no_hub_and_whom_it_asks_next(federation, more, hubs, by, refusal, plan):
    seeker = Seeker(federation, **more)
    seeker.hears(*hubs)
    for _ in range(HOME_TRIES + 1):
        seeker.asks()
    assert seeker.joining.refusal == refusal
    assert refusal in seeker.joining.trouble()
    first = seeker.told(JoinRefused)[0]
    assert first.by == by
    assert f"{first.reason} ({first.hint.split('; ')[0]})" == refusal
    seeker.joining._turn = 1
    assert seeker.joining.trouble()[-1] == plan


def test_the_same_reason_is_told_again_only_now_and_then(federation):
    seeker = Seeker(federation)
    begun_ns = seeker.now_ns
    while seeker.now_ns - begun_ns < 3 * REFUSED_LOG_NS:
        seeker.asks()
    assert 2 <= len(seeker.told(JoinRefused)) <= 3


def test_a_hub_that_refuses_names_others_and_they_are_asked_soon(federation):
    seeker = Seeker(federation)
    for _ in range(5):
        seeker.asks()
    token = seeker.hellos[-1].token
    seeker.core.step(seeker.now_ns)
    seeker.joining.on_refused("home", Refused("local", "full", "all taken", "go on", (hub("a"),), token))
    seeker.finish()
    assert seeker.joining.due_ns == seeker.now_ns + FIRST_WAIT_NS
    assert seeker.asks() == ["home", "a"]
    assert seeker.joining.refusal == "full: all taken (go on)"
    refused = seeker.told(JoinRefused)[-1]
    assert (refused.by, refused.reason) == ("home", "full: all taken")
    assert refused.hint == "go on; next it tries a at a:2, home at home:2"
    seeker.core.step(seeker.now_ns)
    seeker.joining.on_refused("x", Refused("local", "full", "no", "", (hub("b"),), token + 1))
    assert seeker.joining.due_ns > seeker.now_ns + FIRST_WAIT_NS, "nobody asked x"


def test_that_a_guide_cannot_take_it_in_is_no_news(federation):
    seeker = Seeker(federation, parent=None)
    seeker.hears(hub("r", "regional"))
    assert seeker.asks() == ["r"]
    for code, told in (("tier", 0), ("federation", 1)):
        seeker.core.step(seeker.now_ns)
        seeker.joining.on_refused("r", Refused("local", code, "no"))
        seeker.finish()
        assert len(seeker.told(JoinRefused)) == told


def test_a_global_hub_whose_seeds_do_not_answer_serves_alone_and_asks_on(federation):
    seeker = Seeker(federation, "global", None, seeds=SEEDS)
    lives = []
    for _ in range(HOME_TRIES + 2):
        lives.append(seeker.state.phase)
        assert seeker.asks() == ["seed"]
    assert lives == ["joining"] * HOME_TRIES + ["ready"] * 2
    assert seeker.told(NodeStateChanged)[-1].reason == "no seed responds: it serves alone"
    assert [event.by for event in seeker.told(JoinRefused)] == ["seed:2"]


def test_a_global_hub_joins_others_only_if_it_knows_some(federation):
    first = Seeker(federation, "global", None)
    assert (first.state.phase, first.joining.trouble()) == ("ready", [])
    first.hears(hub("other", "global"))
    first.joining.start()
    assert (first.state.phase, first.finish()) == ("joining", ["other"])


@pytest.mark.slow
def test_the_same_refusal_again_is_told_now_and_then_and_hurries_nobody(federation):
    seeker = Seeker(federation)
    assert seeker.joining.trouble() == ["next it tries home at home:2"]
    for _ in range(5):
        seeker.asks()
    told = []
    for wait_ns in (0, 1, REFUSED_LOG_NS - 2, 1):
        seeker.now_ns += wait_ns
        seeker.core.step(seeker.now_ns)
        seeker.joining.due_ns = seeker.now_ns + NS_PER_S
        refused = Refused("local", "full", "all taken", "", (hub("a"),), seeker.hellos[-1].token)
        seeker.joining.on_refused("home", refused)
        seeker.finish()
        told.append([event.reason for event in seeker.told(JoinRefused)].count("full: all taken"))
        assert (seeker.joining.due_ns < seeker.now_ns + NS_PER_S) is (wait_ns == 0), "only news is worth a hurry"
    assert told == [1, 1, 1, 2]


def test_a_node_that_asks_nobody_any_more_does_not_begin_again_because_a_late_refusal_names_hubs(federation):
    seeker = Seeker(federation)
    seeker.asks()
    seeker.joining.due_ns = NEVER_NS
    seeker.joining.on_refused("home", Refused("local", "full", "no", "", (hub("a"),), seeker.hellos[-1].token))
    assert seeker.joining.due_ns == NEVER_NS


# with a hub, and without it


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=2, regions=("us",))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "why"),
    [
        ({"status": "failed"}, "failed"),
        ({"status": "left"}, "left"),
        ({"draining": True}, "drains"),
        ({"stands_by_for": "x"}, "does not lead the pool any more"),
        (None, "is in no pool of this node any more"),
    ],
)
def test_a_node_that_loses_its_hub_says_why_and_what_it_does(fed, change, why):
    core = fed.world.nodes["c-us-1-1"].core
    stack = core.state.own_pool()
    assert (core.joining.trouble(), core.uplink.is_stranded(), core.uplink.is_settled()) == ([], False, True)
    if change is None:
        del stack.table._entries["l-us-1"]
    else:
        stack.table.get("l-us-1").member = replace(stack.table.member("l-us-1"), **change)
    assert (core.uplink.hub, core.uplink.is_settled()) == (None, False)
    now_ns = core.joining.due_ns
    core.step(now_ns)
    core.joining.on_deadline()
    changes = [each.event for each in core.finish() if isinstance(each, Occurrence)]
    (changed,) = [event for event in changes if isinstance(event, ParentChanged)]
    assert (changed.parent, changed.previous) == (None, "l-us-1")
    assert changed.reason.startswith(f"it {why}; next it tries ")
    assert core.joining.trouble()[0] == f"l-us-1 {why}"
    assert (core.uplink.is_moving(), core.uplink.is_stranded()) == (True, False)
    core.step(now_ns + MOVING_NS)
    assert (core.uplink.is_moving(), core.uplink.is_stranded()) == (False, True)


@pytest.mark.slow
@pytest.mark.parametrize("is_stood_in_for", [False, True])
def test_a_node_whose_hub_is_gone_asks_others_at_once_unless_one_stands_by(fed, is_stood_in_for):
    core = fed.world.nodes["l-us-1"].core
    table = core.state.stacks["regional:us"].table
    table.get("r-us").member = replace(table.member("r-us"), status="failed")
    if is_stood_in_for:
        table.get("l-us-2").member = replace(table.member("l-us-2"), tier="regional", stands_by_for="r-us")
    core.joining.book.learn((hub("r-eu", "regional"),))
    now_ns = core.joining.due_ns
    for waited_ns in (0, STAND_IN_NS - 1, STAND_IN_NS):
        core.step(now_ns + waited_ns)
        core.joining.on_deadline()
        asked = {to.host for action in core.finish() if isinstance(action, Transmit) for to in action.to}
        assert ("r-eu" in asked) is (not is_stood_in_for or waited_ns == STAND_IN_NS)


@pytest.mark.slow
@pytest.mark.parametrize(("are_few", "wait_s"), [(True, 1.5), (False, 5)])
def test_the_members_of_a_small_pool_ask_a_lost_hub_more_often(fed, monkeypatch, are_few, wait_s):
    """It may come back without a memory of them."""
    monkeypatch.setattr(module, "FEW", 3 if are_few else 2)
    core = fed.world.nodes["l-us-1"].core
    table = core.state.stacks["regional:us"].table
    assert len(table) == 3
    table.get("r-us").member = replace(table.member("r-us"), status="failed")
    for _ in range(8):
        asked_ns = core.joining.due_ns
        core.step(asked_ns)
        core.joining.on_deadline()
    assert core.joining.due_ns - asked_ns == pytest.approx(wait_s * NS_PER_S, rel=0.21)


@pytest.mark.slow
def test_a_node_that_has_its_hub_back_says_so_and_is_moving_for_a_moment(fed):
    core = fed.world.nodes["c-us-1-1"].core
    entry = core.state.own_pool().table.get("l-us-1")
    held = entry.member
    for change in ({"draining": True}, {}):
        entry.member = replace(held, **change)
        core.step(core.joining.due_ns)
        core.joining.on_deadline()
        events = [each.event for each in core.finish() if isinstance(each, Occurrence)]
    (changed,) = [event for event in events if isinstance(event, ParentChanged)]
    assert (changed.parent, changed.previous, changed.reason) == ("l-us-1", None, "it is back")
    assert (core.uplink.hub, core.joining.trouble(), core.uplink.is_moving()) == ("l-us-1", [], True)
    core.step(core.state.now_ns + MOVED_NS)
    assert not core.uplink.is_moving()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("member", "change", "is_hurried"),
    [
        ("r-us", {"status": "failed"}, True),
        ("r-us", {"draining": True}, True),
        ("r-us", {"status": "suspect"}, False),
        ("l-us-2", {"status": "failed"}, False),
        ("l-us-2", {"draining": True}, False),
    ],
)
def test_a_node_looks_at_once_if_something_happens_to_its_hub(fed, member, change, is_hurried):
    core = fed.world.nodes["l-us-1"].core
    stack = core.state.stacks["regional:us"]
    held = stack.table.member(member)
    core.step(fed.world.now_ns)
    stack.take(replace(held, incarnation=held.incarnation + 1, **change), "test", is_proven=True)
    core.finish()
    assert (core.joining.due_ns == core.state.now_ns) is is_hurried


@pytest.mark.slow
def test_a_node_without_a_hub_looks_at_once_if_one_appears_in_its_pool(fed):
    core = fed.world.nodes["l-us-1"].core
    stack = core.state.stacks["regional:us"]
    hub = replace(stack.table.member("r-us"), id="r-new", address=Address("r-new", 1, 2))
    for is_lost in (False, True):
        if is_lost:
            stack.table.get("r-us").member = replace(stack.table.member("r-us"), status="failed")
        core.step(fed.world.now_ns)
        stack.take(replace(hub, id=f"r-{is_lost}"), "test")
        core.finish()
        assert (core.joining.due_ns == core.state.now_ns) is is_lost


@pytest.mark.slow
def test_a_global_hub_asks_those_that_its_pool_lacks_a_few_at_a_time(federation):
    """Else two halves of the global pool might never meet."""
    fed = formed(federation, regions=("us",), hubs=0)
    core, asked = fed.world.nodes["g"].core, []
    core.joining.book.learn([hub(f"g{number}", "global") for number in range(5)])
    core.joining.hurry()
    for _ in range(2):
        core.step(core.joining.due_ns)
        core.joining.on_deadline()
        asked.append({to.host for action in core.finish() if isinstance(action, Transmit) for to in action.to})
    assert [len(hosts) for hosts in asked] == [3, 2]
    assert asked[0] | asked[1] == {f"g{number}" for number in range(5)}


def test_a_global_hub_that_lacks_nobody_asks_nobody_and_looks_again_soon(federation):
    fed = formed(federation, regions=("us",), hubs=0)
    core = fed.world.nodes["g"].core
    core.step(fed.world.now_ns)
    core.joining.on_deadline()
    assert [action for action in core.finish() if isinstance(action, Transmit) and action.plane == "membership"] == []
    assert core.joining.due_ns - core.state.now_ns <= 1.2 * CHECK_NS


@pytest.mark.slow
def test_a_node_that_moved_counts_as_moving_until_its_new_pool_has_told_it_what_it_knows(fed):
    core = fed.world.nodes["c-us-1-1"].core
    for change, hub_then in ((fed.world.crash, "l-us-2"), (fed.world.start, "l-us-1")):
        change("l-us-1")
        fed.world.run_until(lambda hub_then=hub_then: core.uplink.hub == hub_then, 30)
        assert core.uplink.is_moving()
        fed.world.run(2 * MOVED_NS / NS_PER_S)
        assert not core.uplink.is_moving()


@pytest.mark.slow
def test_a_guest_asks_its_home_hub_as_one_that_has_a_hub_and_others_for_the_way_only_now_and_then(fed):
    """So a home hub that knows nothing yet does not take it in."""
    fed.world.crash("l-us-1")
    core = fed.world.nodes["c-us-1-1"].core
    fed.world.run_until(lambda: core.uplink.hub == "l-us-2", 30)
    core.joining._guide_ns, asked = 0, []
    for _ in range(2):
        core.step(fed.world.now_ns)
        core.joining.ask_home()
        (sent,) = [each for each in core.finish() if isinstance(each, Transmit) and each.plane == "membership"]
        assert CONTROL.decode(decode_frame(sent.frame).body).has_hub
        asked.append([to.host for to in sent.to])
    assert (asked[0][0], len(asked[0]) > 1, asked[1]) == ("l-us-1", True, ["l-us-1"])


@pytest.mark.slow
def test_a_node_follows_another_hub_that_leads_its_pool_and_asks_nobody(fed):
    core = fed.world.nodes["l-us-1"].core
    table = core.state.stacks["regional:us"].table
    lost = table.member("r-us")
    table.get("r-us").member = replace(lost, status="failed")
    core.step(fed.world.now_ns)
    core.state.stacks["regional:us"].take(replace(lost, id="r-new"), "test", spread=False)
    core.joining.on_deadline()
    sent = [CONTROL.decode(decode_frame(each.frame).body) for each in core.finish()
            if isinstance(each, Transmit) and decode_frame(each.frame).channel == CONTROL_CHANNEL]  # fmt: skip
    assert (core.uplink.hub, sent) == ("r-new", [])


@pytest.mark.slow
def test_a_hub_that_stands_by_stays_in_its_pool_and_asks_no_other_hubs(fed, monkeypatch):
    core = fed.world.nodes["l-us-1"].core
    core.joining._attempts = HOME_TRIES
    assert core.joining._others()
    monkeypatch.setattr(core.state, "stands_by", True)
    assert core.joining._others() == []


@pytest.mark.slow
def test_a_refusal_is_forgotten_once_a_hub_has_taken_the_node_in(federation):
    """If the node loses this hub, the old reason would mislead people."""
    fed = federation()
    joining = fed.add("me", "cluster", "us", "l-us-1").core.joining
    fed.world.run(5)
    assert "no_answer" in " ".join(joining.trouble())
    fed.add("g", "global", "us", None)
    fed.add("r-us", "regional", "us", "g")
    fed.add("l-us-1", "local", "us", "r-us")
    assert fed.world.run_until(lambda: not joining.trouble(), 20) < 20
    fed.world.crash("l-us-1")
    assert fed.world.run_until(joining.trouble, 20) < 20
    assert "no_answer" not in " ".join(joining.trouble())


@pytest.mark.slow
def test_a_node_that_loses_its_hub_again_begins_with_the_best_other_one_again(fed):
    core = fed.world.nodes["c-us-1-1"].core
    entry = core.state.own_pool().table.get("l-us-1")
    held = entry.member
    core.joining.book.learn((hub("a"), hub("b")))
    asked = []
    for status in ("failed", "failed", "alive", "failed"):
        entry.member = replace(held, status=status)
        core.step(core.joining.due_ns)
        core.joining.on_deadline()
        sent = [action.to for action in core.finish() if isinstance(action, Transmit)]
        asked.append({to.host for each in sent for to in each} - {"l-us-1"})
    first, second, nobody, again = asked
    assert first != second
    assert (again, nobody) == (first, set())


@pytest.mark.slow
def test_a_node_that_restarts_while_its_hub_is_gone_still_knows_the_others(federation):
    fed = formed(federation, settle_s=12, regions=("us",))
    for node in ("l-us-1", "c-us-1-1"):
        fed.world.crash(node)
    fed.world.start("c-us-1-1")
    assert fed.world.run_until(lambda: fed.world.nodes["c-us-1-1"].core.uplink.hub == "l-us-2", 30) < 30


@pytest.mark.slow
def test_a_node_that_has_left_asks_nobody_and_wakes_for_nothing(fed):
    core = fed.world.nodes["c-us-1-1"].core
    core.leave(fed.world.now_ns)
    core.step(fed.world.now_ns)
    core.joining.hurry()
    core.joining.on_deadline()
    assert (core.joining.due_ns, core.finish()) == (NEVER_NS, [])
