"""How long a request without a way waits for one: a table of what this node knows of the place that was asked for."""

import pytest
from restored import restored

from mpreg_core.contracts.router import Refuse
from mpreg_core.units import NS_PER_MS, NS_PER_S
from mpreg_node.features.requests.capacity.search import Search
from mpreg_node.features.requests.lifecycle.frames import NO_ENVELOPE, FlowKey
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.routing.hold_policy import GONE_NS, LOST_NS, REMEMBERED_MAX, WAITS_NS, HoldPolicy
from mpreg_node.features.topology.hierarchy import VIEW_NS


@restored
def _settled_hub(federation):
    """A settled hub; `a` below it serves `pay`."""
    fed = federation()
    fed.grow(regions=("us",), hubs=1, clusters=0)
    fed.add("a", "cluster", "us", "l-us-1")
    assert fed.world.run_until(fed.complete, 20) < 20
    fed.world.command("a", lambda core: core.registry.serve("pay"))
    fed.world.run(10)
    return fed.world.nodes["l-us-1"].core


@pytest.fixture
def core(federation):
    return _settled_hub(federation)


@pytest.fixture
def policy(core):
    return HoldPolicy(core.state, core.uplink, core.directory)


def asks(service="pay", *, previous=None, is_known=False, holds=0, **target):
    return PendingRequest(
        "x",
        FlowKey(service, **target),
        NO_ENVELOPE,
        ("n",),
        0,
        0,
        previous=previous,
        search=Search(is_known=is_known, holds=holds),
    )


def held_ns(core, policy, request):
    """How long a request is held if it is asked anew each 100 ms; 0 if it is refused at once."""
    begun_ns, now_ns = core.state.now_ns, core.state.now_ns
    while policy.wait_ns(request) is not None:
        core.state.now_ns += 100 * NS_PER_MS
        now_ns = core.state.now_ns
    core.state.now_ns = begun_ns
    return now_ns - begun_ns


@pytest.mark.parametrize(
    ("known", "request_", "expected_ns"),
    [
        ([], asks(), 0),
        (["answered"], asks(), GONE_NS),
        (["answered"], asks(is_known=True), LOST_NS),
        (["lost"], asks(), LOST_NS),
        (["lost"], asks("another"), 0),
        (["lost"], asks(instance="another"), 0),
        (["lost"], asks(previous="b"), LOST_NS),
        (["lost"], asks(previous="b", hub="another"), 0),
        (["gone"], asks(), LOST_NS),
        (["gone"], asks("another"), 0),
        (["gone"], asks(previous="b"), 0),
        (["gone"], asks(node="a"), 0),
        (["gone"], asks(instance="a"), 0),
        (["answered", "gone"], asks(node="a"), LOST_NS),
        (["answered", "gone"], asks(node="a", previous="b"), 0),
    ],
)
def test_a_request_is_held_as_long_as_its_service_may_come_back(core, policy, known, request_, expected_ns):
    """The service `pay` answered a moment ago, its program was lost, or the member that served it is gone."""
    if "answered" in known:
        policy.expect(asks(node=request_.flow.node).flow, GONE_NS)
    if "lost" in known:
        policy.expect(asks().flow, LOST_NS)
    if "gone" in known:
        policy.on_gone("a")
    assert held_ns(core, policy, request_) == expected_ns


def test_a_node_that_drains_holds_its_own_requests_alone(core, policy, monkeypatch):
    policy.expect(asks().flow, LOST_NS)
    monkeypatch.setattr(core.state, "phase", "draining")
    assert policy.wait_ns(asks(previous="b")) is None
    assert policy.wait_ns(asks()) is not None


def test_the_first_looks_come_soon_and_the_later_ones_more_seldom(core, policy, monkeypatch):
    policy.expect(asks().flow, LOST_NS)
    assert [policy.wait_ns(asks(holds=holds)) for holds in range(5)] == [
        ms * NS_PER_MS for ms in (50, 100, 200, 200, 200)
    ]
    monkeypatch.setattr(core.state.own_pool(), "view_dirty", True)
    assert [policy.wait_ns(asks("nobody", holds=holds)) for holds in range(3)] == [VIEW_NS, VIEW_NS, None]


def test_a_node_between_two_hubs_holds_whatever_it_is_asked_for(core, policy, monkeypatch):
    monkeypatch.setattr(core.uplink, "is_moving", lambda: True)
    assert policy.wait_ns(asks("nobody")) == WAITS_NS.first


def test_what_it_remembers_is_bounded_and_frees_itself(core, policy):
    for number in range(REMEMBERED_MAX):
        policy.expect(asks(f"s{number}").flow, GONE_NS)
    assert policy.wait_ns(asks("s0")) is not None
    policy.expect(asks("one more").flow, GONE_NS)
    assert len(policy._last_seen) <= REMEMBERED_MAX
    begun_ns = core.state.now_ns
    for second in range(20):
        core.state.now_ns = begun_ns + second * NS_PER_S
        policy.on_gone(f"n{second}")
    core.state.now_ns = begun_ns
    assert len(policy._gone) == LOST_NS // NS_PER_S


@pytest.mark.slow
def test_a_held_request_looks_for_a_way_again_and_again(desk, monkeypatch):
    id, first, _ = desk.asks()
    desk.hears(first, id)
    for stack in desk.core.state.stacks.values():
        monkeypatch.setattr(stack.router.machine, "route", lambda *_: Refuse("the link is down"))
    assert desk.does(lambda requests: requests.ask(desk.tell, "pay", b"1", 8 * NS_PER_S)) == []
    begun_ns, looks_ms = desk.now_ns, []
    for _ in range(5):
        desk.now_ns = desk.core.requests.admission.due_ns
        assert desk.does(lambda requests: requests.on_deadline()) == []
        looks_ms.append((desk.now_ns - begun_ns) // NS_PER_MS)
    assert looks_ms == [50, 150, 350, 550, 750]


@pytest.mark.slow
def test_a_request_that_was_held_may_go_where_it_was_before(desk):
    """Nobody else may serve it, and whoever was lost may be back."""
    _, first, other = desk.asks(idempotent=True)
    assert [to for to, _ in desk.loses(first)] == [other]
    assert [to for to, _ in desk.loses(other)] == ["r-us"]
    assert desk.loses("r-us") == []
    assert [to for to, _ in desk.later(50)] in ([first], [other])
