"""Whom a hub takes into its pools, what it tells them, and what it says to those it refuses."""

import dataclasses

import pytest
from msgspec.structs import replace
from restored import restored

from mpreg_core.contracts.members import Address
from mpreg_core.frames.codec import MessageDecoder, decode_frame
from mpreg_core.limits import WIRE_VERSION
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.frames import Hello, Mark, Refused, Welcome, WhoIsThere
from mpreg_node.kernel.hierarchy import admission
from mpreg_node.wire.channels import CONTROL_CHANNEL

CONTROL = MessageDecoder((Welcome, Refused, WhoIsThere, Mark))
ELSEWHERE = Address("elsewhere", 1, 2, 3, 4)


@restored
def _one_full_hub(federation):
    """Region us with two local hubs; each takes two children, and `l-us-1` has them."""
    fed = federation()
    fed.grow(regions=("us",), clusters=0, capacity=2)
    for name in ("c1", "c2"):
        fed.add(name, "cluster", "us", "l-us-1")
    assert fed.world.run_until(fed.complete, 10) < 5
    fed.world.run(2)
    return fed.world


@pytest.fixture
def world(federation):
    return _one_full_hub(federation)


def newcomer(world, id="new", tier="cluster", **more):
    record = world.nodes["c1"].core.state.own_record("local")
    return replace(record, id=id, tier=tier, address=Address(id, 1, 2, 3, 4), home=None, parent=None, **more)


def answer(world, at, hello):
    """What a hub answers, and where to. Nothing stays of it in the hub's pools."""
    core = world.nodes[at].core
    stack = core.state.stack_of(hello.wants)
    known = dict(stack.table._entries) if stack else {}
    core.step(world.now_ns)
    core.admission.on_hello(hello)
    if stack is not None:
        stack.table._entries.clear()
        stack.table._entries.update(known)
    found = [
        (action.to[0].host, CONTROL.decode(decode_frame(action.frame).body))
        for action in core.finish()
        if isinstance(action, Transmit) and decode_frame(action.frame).channel == CONTROL_CHANNEL
    ]
    return next((each for each in found if not isinstance(each[1], WhoIsThere)), None)


def hello(member, wants="local", **more):
    return Hello(**{"federation": "test", "member": member, "wants": wants, "wire": WIRE_VERSION, **more})


REFUSALS = {
    "another federation": (
        "l-us-2", lambda world: hello(newcomer(world), federation="other"),
        "federation", "expected federation 'test', got 'other'",
    ),
    "another wire version": (
        "l-us-2", lambda world: hello(newcomer(world), wire=WIRE_VERSION + 1),
        "wire", f"expected wire version {WIRE_VERSION}, got {WIRE_VERSION + 1}",
    ),
    "a pool that the hub has not": (
        "r-us", lambda world: hello(newcomer(world)),
        "tier", "r-us is of tier regional and has no local pool for a node of tier leaf",
    ),
    "a pool that is not for its tier": (
        "r-us", lambda world: hello(newcomer(world), "regional"),
        "tier", "r-us is of tier regional and has no regional pool for a node of tier leaf",
    ),
    "to stand by in another region": (
        "r-us", lambda world: hello(newcomer(world, tier="regional", region="eu", stands_by_for="r-us"), "regional"),
        "region", "new of region eu cannot be a standby in region us",
    ),
    "an id in use": (
        "l-us-1", lambda world: hello(replace(newcomer(world, "c1"), address=ELSEWHERE)),
        "id_in_use", "c1 is alive at c1:2",
    ),
    "a full hub": ("l-us-1", lambda world: hello(newcomer(world)), "full", "l-us-1 is full: it has 2 child nodes"),
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("case", REFUSALS)
def test_a_refusal_goes_to_who_asked_and_says_why(world, case):
    at, asks, code, reason = REFUSALS[case]
    key, counters = ("mpreg_joins_refused_total", (("code", code),)), world.nodes[at].core.state.counters
    before, asked = counters.get(key, 0), asks(world)
    host, refused = answer(world, at, asked)
    assert isinstance(refused, Refused)
    assert (host, refused.wants, refused.code, refused.reason) == (asked.member.address.host, asked.wants, code, reason)
    assert counters[key] == before + 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("tier", "hint"),
    [("global", "name a global hub in federation.seeds"), ("cluster", "name a hub one tier above as parent")],
)
def test_a_node_that_asks_a_hub_of_the_wrong_tier_hears_what_to_correct(world, tier, hint):
    wants = "global" if tier == "global" else "local"
    at = "l-us-1" if tier == "global" else "r-us"
    assert answer(world, at, hello(newcomer(world, tier=tier), wants))[1].hint == hint


def test_a_hub_that_is_not_in_its_pools_yet_refuses_nobody(federation):
    fed = federation()
    asks = fed.add("g1", "global", "us", None)
    fed.world.add(dataclasses.replace(asks.settings, id="g2"), fed.parts_of, start=False)
    asked = hello(asks.core.state.own_record("global"), "global")
    assert answer(fed.world, "g2", asked) is None
    fed.world.start("g2")
    assert isinstance(answer(fed.world, "g2", asked)[1], Welcome)


def test_a_full_hub_names_those_that_have_room_and_a_wrong_one_those_that_fit(world):
    for at in ("l-us-1", "r-us"):
        _, refused = answer(world, at, hello(newcomer(world)))
        assert "l-us-2" in [hub.hub for hub in refused.hubs][:2], at


@pytest.mark.slow
def test_a_draining_hub_takes_nobody_new_in_and_keeps_who_is_there(world, monkeypatch):
    monkeypatch.setattr(world.nodes["l-us-2"].core.state, "phase", "draining")
    _, refused = answer(world, "l-us-2", hello(newcomer(world)))
    assert (refused.code, refused.reason) == ("draining", "l-us-2 is draining")
    monkeypatch.setattr(world.nodes["l-us-1"].core.state, "phase", "draining")
    assert isinstance(answer(world, "l-us-1", hello(world.nodes["c1"].core.state.own_record("local")))[1], Welcome)


def test_a_member_of_a_full_hub_may_come_again_and_one_that_was_gone_needs_room(world):
    stack = world.nodes["l-us-1"].core.state.stack_of("local")
    mine = world.nodes["c1"].core.state.own_record("local")
    assert isinstance(answer(world, "l-us-1", hello(mine))[1], Welcome)
    entry = stack.table.get("c1")
    held = entry.member
    try:
        entry.member = replace(held, status="failed")
        assert isinstance(answer(world, "l-us-1", hello(mine))[1], Welcome), "its own place is free"
        stack.table._entries["c3"] = type(entry)(replace(held, id="c3"), 0)
        assert answer(world, "l-us-1", hello(mine))[1].code == "full"
    finally:
        entry.member = held
        stack.table._entries.pop("c3", None)


def test_a_welcome_brings_the_own_old_record_first_then_the_hub_and_those_who_live(world, monkeypatch):
    stack = world.nodes["l-us-1"].core.state.stack_of("local")
    mine = world.nodes["c2"].core.state.own_record("local")
    host, welcome = answer(world, "l-us-1", hello(mine, token=7))
    assert (host, welcome.pool, welcome.keys, welcome.joins, welcome.token) == ("c2", stack.pool, stack.keys, True, 7)
    assert [member.id for member in welcome.members] == ["c2", "l-us-1", "c1"]
    assert "r-us" in [hub.hub for hub in welcome.hubs]
    monkeypatch.setattr(admission, "WELCOME_MEMBERS_MAX", 2)
    assert [member.id for member in answer(world, "l-us-1", hello(mine))[1].members] == ["c2", "l-us-1"]


@pytest.mark.slow
def test_a_welcome_has_fewer_members_if_their_tags_would_not_fit_into_a_frame(world):
    entries = world.nodes["l-us-2"].core.state.stack_of("local").table._entries
    own, tags = entries["l-us-2"], {f"tag{number}": "x" * 120 for number in range(16)}
    crowd = {f"m{number}": type(own)(newcomer(world, f"m{number}", tags=tags), 0) for number in range(600)}
    entries.update(crowd)
    try:
        _, welcome = answer(world, "l-us-2", hello(replace(crowd["m0"].member)))
    finally:
        for name in crowd:
            del entries[name]
    assert [member.id for member in welcome.members[:2]] == ["m0", "l-us-2"]
    assert 200 < len(welcome.members) < 600


def test_a_pool_that_has_all_the_members_it_can_have_refuses_the_next(world, monkeypatch):
    for module in ("member_table", "hierarchy.admission"):
        monkeypatch.setattr(f"mpreg_node.kernel.{module}.MEMBERS_PER_POOL_MAX", 1)
    _, refused = answer(world, "l-us-2", hello(newcomer(world)))
    assert refused.code == "full"
    assert refused.reason.startswith("pool local:l-us-2 is full: it has 1 members")


@pytest.mark.parametrize("change", [{"id": "no id!"}, {"id": "l-us-2"}, {"address": Address("")}])
def test_nobody_answers_a_record_that_cannot_be(world, change):
    core = world.nodes["l-us-2"].core
    key = ("mpreg_frames_dropped_total", (("plane", "membership"), ("reason", "bad_hello")))
    before = core.state.counters.get(key, 0)
    assert answer(world, "l-us-2", hello(replace(newcomer(world), **change))) is None
    assert core.state.counters[key] == before + 1


def test_a_full_hub_still_welcomes_others_to_the_pool_above_it(world):
    """There it is a member like them: it has no children to count."""
    answered = answer(world, "l-us-1", hello(newcomer(world, tier="local"), "regional"))
    assert isinstance(answered[1], Welcome)


@pytest.mark.parametrize("family", ["gossip", "failure_detector"])
def test_who_holds_an_id_is_asked_if_no_detector_here_can_judge_it(world, monkeypatch, family):
    core, asked = world.nodes["l-us-1"].core, []
    stack = core.state.stack_of("local")
    monkeypatch.setattr(stack, "refused", {("c1", family): "another version"})
    monkeypatch.setattr(core.id_conflicts, "_query", lambda held, unanswered, _: asked.append((held.id, unanswered)))
    answer(world, "l-us-1", hello(replace(newcomer(world, "c1"), address=ELSEWHERE)))
    assert [id for id, _ in asked] == (["c1"] if family == "failure_detector" else [])
    for _, unanswered in asked:
        unanswered()
        assert stack.table.member("c1").status == "failed"
