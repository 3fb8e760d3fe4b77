"""Entering and leaving pools, and what is forgotten of those who are long gone."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.contracts.events import PoolJoined, PoolLeft
from mpreg_core.contracts.members import Address
from mpreg_core.frames.codec import MessageDecoder, decode_frame, encode_body, encode_frame
from mpreg_core.limits import REAP_AFTER_NS
from mpreg_core.names import Endpoint
from mpreg_node.features.messages.interests import MemberInterests
from mpreg_node.features.messages.records import InterestRecord
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.frames import Goodbye, Welcome
from mpreg_node.wire.channels import CONTROL_CHANNEL

CONTROL = MessageDecoder((Goodbye,))


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=2, regions=("us",))


@pytest.mark.slow
def test_a_node_counts_nothing_of_the_pools_that_it_has_left(fed):
    """It may see many in its life."""
    counters = lambda: fed.world.nodes["c-us-1-1"].core.state.counters  # noqa: E731
    assert any(("pool", "local:l-us-1") in labels for _, labels in counters())
    fed.world.crash("l-us-1")
    fed.world.run(20)
    pools = {value for _, labels in counters() for label, value in labels if label == "pool"}
    assert pools == {"local:l-us-2"}


def welcomed(fed, node, by, pool, **more):
    """What a node answers a welcome that another hub gives it. The node has asked, unless `token` is another."""
    core = fed.world.nodes[node].core
    hub = fed.world.nodes[by].core.state.own_record("local")
    core.step(fed.world.now_ns)
    welcome = Welcome(pool, (hub,), **{"token": core.joining._token, **more})
    core.joining.on_welcome(by, Endpoint(by, hub.address.membership), welcome)
    sent = [action for action in core.finish() if isinstance(action, Transmit) and action.plane == "membership"]
    frames = [(action.to[0].host, decode_frame(action.frame)) for action in sent]
    return [(host, CONTROL.decode(frame.body)) for host, frame in frames if frame.channel == CONTROL_CHANNEL]


@pytest.mark.slow
def test_a_node_that_has_its_hub_declines_another_ones_welcome(fed):
    """The other hub must not count on it."""
    ((host, goodbye),) = welcomed(fed, "c-us-1-1", "l-us-2", "local:l-us-2")
    assert (host, goodbye.pool, goodbye.member.id, goodbye.member.status) == (
        "l-us-2", "local:l-us-2", "c-us-1-1", "left",
    )  # fmt: skip
    assert list(fed.world.nodes["c-us-1-1"].core.state.stacks) == ["local:l-us-1"]


@pytest.mark.slow
def test_a_late_welcome_does_not_bring_a_node_back_to_its_hub_that_drains(fed):
    node, home = (fed.world.nodes[name] for name in ("c-us-1-1", "l-us-1"))
    fed.world._do(home, home.core.drain(fed.world.now_ns))
    assert fed.world.run_until(lambda: node.core.uplink.hub == "l-us-2", 10) < 10
    ((_, goodbye),) = welcomed(fed, "c-us-1-1", "l-us-1", "local:l-us-1")
    assert (goodbye.pool, node.core.uplink.hub) == ("local:l-us-1", "l-us-2")


@pytest.mark.slow
def test_a_node_declines_on_the_connection_of_the_welcome_wherever_the_welcome_says_that_its_sender_is(fed):
    core = fed.world.nodes["c-us-1-1"].core
    hub = fed.world.nodes["l-us-2"].core.state.own_record("local")
    others = tuple(replace(hub, address=Address("victim", 1, port)) for port in range(1, 100))
    frame = encode_frame(
        CONTROL_CHANNEL, "l-us-2", encode_body(Welcome("local:l-us-2", others, token=core.joining._token))
    )
    sender = Endpoint("l-us-2", 5)
    sent = [each for each in core.on_frames(fed.world.now_ns, "membership", sender, [frame]) if type(each) is Transmit]
    assert [each.to for each in sent] == [(sender,)]


@pytest.mark.slow
@pytest.mark.parametrize("has_hub", [True, False])
def test_a_welcome_that_nobody_asked_for_is_not_answered_and_takes_nobody_in(fed, has_hub):
    core = fed.world.nodes["c-us-1-1"].core
    if not has_hub:
        for hub in ("l-us-1", "l-us-2"):
            fed.world.crash(hub)
        fed.world.run_until(lambda: not core.uplink.attached(), 10)
    assert welcomed(fed, "c-us-1-1", "l-us-2", "local:l-us-2", token=7) == []
    assert list(core.state.stacks) == ["local:l-us-1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pool", "more"),
    [
        ("regional:us", {}),
        ("local:l-us-2", {"joins": False}),
        ("local", {}),
        ("local:", {}),
        ("local:a/b", {}),
        ("local:" + "x" * 300, {}),
    ],
)
def test_a_welcome_takes_nobody_in_if_it_only_tells_or_is_to_no_pool_of_the_tier(fed, pool, more):
    """A node names a folder after its pool, so no other name will do."""
    for hub in ("l-us-1", "l-us-2"):
        fed.world.crash(hub)
    fed.world.run_until(lambda: not fed.world.nodes["c-us-1-1"].core.uplink.attached(), 10)
    assert welcomed(fed, "c-us-1-1", "l-us-2", pool, **more) == []
    assert list(fed.world.nodes["c-us-1-1"].core.state.stacks) == ["local:l-us-1"]


@pytest.mark.slow
def test_who_moves_to_another_pool_says_so_and_is_in_the_new_one_alone(fed):
    node = fed.world.nodes["c-us-1-1"]
    fed.world.command("c-us-1-1", lambda core: core.registry.serve("pay"))
    fed.world.crash("l-us-1")
    fed.world.run_until(lambda: node.core.uplink.hub == "l-us-2", 30)
    told = [(o.pool, type(o.event)) for o in node.events if isinstance(o.event, PoolJoined | PoolLeft)]
    assert told == [("local:l-us-1", PoolJoined), ("local:l-us-2", PoolJoined), ("local:l-us-1", PoolLeft)]
    channels = {stack.pool for stack, _ in node.core.pools.channels.values()}
    assert (channels, len(node.core.pools.channels)) == ({"local:l-us-2"}, 4)
    fed.world.run(0.1)
    for member in ("l-us-2", "c-us-2-1"):
        known = fed.world.nodes[member].core.state.stacks["local:l-us-2"].table.member("c-us-1-1")
        assert (known.parent, known.home) == ("l-us-2", "l-us-1")
    assert [each.sample for each in fed.world.nodes["l-us-2"].core.directory.groups("pay")] == ["c-us-1-1"]


@pytest.mark.slow
def test_a_guest_stays_with_its_hub_unless_its_home_hub_takes_it_in(fed):
    fed.add("l-us-3", "local", "us", "r-us")
    fed.world.crash("l-us-1")
    node = fed.world.nodes["c-us-1-1"].core
    fed.world.run_until(lambda: node.uplink.hub == "l-us-2", 30)
    fed.world.run(1)
    assert [host for host, _ in welcomed(fed, "c-us-1-1", "l-us-3", "local:l-us-3")] == ["l-us-3"]
    assert node.uplink.hub == "l-us-2"
    welcomed(fed, "c-us-1-1", "l-us-1", "local:l-us-1")
    assert (node.uplink.hub, list(node.state.stacks)) == ("l-us-1", ["local:l-us-1"])


@pytest.mark.slow
def test_a_pool_has_the_same_key_again_after_a_restart_of_its_hub(fed):
    def keys():
        return {pool: stack.keys for pool, stack in fed.world.nodes["r-us"].core.state.stacks.items()}

    before = keys()
    fed.world.run(10)  # it writes down what a restart needs now and then
    for name in fed.ids:
        fed.world.crash(name)
    fed.world.start("r-us")
    assert keys() == {"regional:us": before["regional:us"]}


@pytest.mark.slow
def test_what_members_said_of_themselves_goes_with_them(fed, monkeypatch):
    """After a day in which nothing was heard of them."""
    fed.add("c-us-1-2", "cluster", "us", "l-us-1")  # so that a majority is left
    fed.world.run(5)
    fed.world.command("c-us-1-1", lambda core: core.registry.serve("pay"))
    fed.world.run(1)
    core = fed.world.nodes["l-us-1"].core
    stack = core.state.stacks["local:l-us-1"]
    stack.refused["c-us-1-1", "gossip"] = stack.refused["another", "gossip"] = "why"
    fed.world.crash("c-us-1-1")
    fed.world.run(10)
    stack.told["i"]["c-us-1-1"] = MemberInterests(InterestRecord("c-us-1-1", 1, 1))

    def kept():
        held = (*stack.told.values(), stack.table._entries)
        items = [topic for topic in ("m", "i", "c") if stack.items.get(f"{topic}/c-us-1-1")]
        return items, [name for name in held if "c-us-1-1" in name]

    core._clean()
    assert (kept()[0], len(kept()[1])) == (["m", "c"], 4)
    core.state.now_ns += REAP_AFTER_NS
    core._clean()
    assert kept() == ([], [])
    assert list(stack.refused) == [("another", "gossip")]
    assert stack.table.member("l-us-1").status == "alive"


@pytest.mark.slow
@pytest.mark.parametrize(("status", "age_s", "is_kept"), [
    ("alive", 90_000, True), ("suspect", 90_000, True), ("left", 90_000, False), ("failed", 90_000, False),
    ("left", 80_000, True),
])  # fmt: skip
def test_a_hub_that_is_no_member_is_forgotten_a_day_after_the_last_word_of_it(fed, status, age_s, is_kept):
    core = fed.world.nodes["l-us-1"].core
    stack = core.state.stacks["local:l-us-1"]
    held = stack.summaries["g"]
    item = replace(stack.items.get("h/g"), born_ms=core.state.wall_ms - age_s * 1000)
    stack.summaries["g"] = replace(held, status=status)
    stack.items.put(item)
    core._clean()
    assert ("g" in stack.summaries, stack.items.get("h/g") is not None) == (is_kept, is_kept)


def test_a_hub_is_known_for_as_long_as_it_is_a_member(fed):
    core = fed.world.nodes["l-us-1"].core
    stack = core.state.stacks["regional:us"]
    stack.summaries["l-us-2"] = replace(stack.summaries["l-us-2"], status="failed")
    stack.items.put(replace(stack.items.get("h/l-us-2"), born_ms=0))
    core._clean()
    assert "l-us-2" in stack.summaries
    del stack.table._entries["l-us-2"]
    core._clean()
    assert "l-us-2" not in stack.summaries


@pytest.mark.slow
def test_a_node_keeps_its_place_while_its_hub_is_suspected(fed):
    core = fed.world.nodes["c-us-1-1"].core
    stack = core.state.own_pool()
    suspect = replace(stack.table.member("l-us-1"), status="suspect")
    fed.world.command("c-us-1-1", lambda core: stack.take(suspect, "test"))
    assert core.uplink.hub == "l-us-1"


@pytest.mark.slow
def test_no_feature_keeps_anything_of_a_pool_that_the_node_has_left(federation):
    """A node whose hub dies finds another pool, and goes home later."""
    fed = formed(federation, regions=("us",), hubs=2)
    fed.world.command("c-us-1-1", lambda core: core.registry.serve("pay"))
    fed.world.command("l-us-1", lambda core: core.messages.subscribe("a.b"))
    fed.world.run(2)
    core = fed.world.nodes["c-us-1-1"].core
    left = core.state.own_pool()
    fed.world.crash("l-us-1")
    assert fed.world.run_until(lambda: left.pool not in core.state.stacks, 60) < 60
    fed.world.run(1)
    tables = [
        (part, name, held) for part in core._features for name, held in vars(part).items() if isinstance(held, dict)
    ]
    assert [(part, name) for part, name, held in tables if left in held] == []
