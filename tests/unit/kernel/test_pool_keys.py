"""Members of a pool agree on the key of their datagrams."""

import pytest
from fleets import formed

from mpreg_core.frames.codec import decode_frame, encode_body
from mpreg_core.limits import POOL_KEYS_MAX
from mpreg_core.names import Endpoint
from mpreg_node.features.operations.spread import Received
from mpreg_node.kernel import ingress as intake
from mpreg_node.kernel import pool_keys as sealing
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.frames import PoolKeys
from mpreg_node.kernel.pool_stack import AWAY_NS
from mpreg_node.wire.seal import KEY_BYTES, Sealer

LOW, HIGH = bytes(KEY_BYTES), b"\xff" * KEY_BYTES


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=1)


def keys_of(fed, pool):
    return {node.core.state.stacks[pool].keys for node in fed.world.nodes.values() if pool in node.core.state.stacks}


@pytest.mark.slow
def test_a_pool_has_the_key_of_the_hub_that_began_it_and_each_pool_has_its_own(fed):
    pools = ("global", "regional:us", "regional:eu", "local:l-us-1")
    assert all(len(keys_of(fed, pool)) == 1 for pool in pools)
    assert len({keys for pool in pools for keys in keys_of(fed, pool)}) == len(pools)


@pytest.mark.slow
@pytest.mark.parametrize("key", [LOW, HIGH], ids=["a lower one", "a higher one"])
def test_members_with_different_keys_tell_each_other_and_use_the_highest(fed, key):
    """As after two parts of a pool began apart."""
    stack = fed.world.nodes["g"].core.state.stacks["global"]
    (other,) = stack.keys
    stack.keys = (key,)
    for hosted in stack.hosted:
        hosted.sealer.use(stack.keys)
    fed.world.run(5)
    assert {keys[0] for keys in keys_of(fed, "global")} == {max(key, other)}
    assert fed.complete()


@pytest.mark.slow
def test_a_hub_that_comes_back_without_its_disk_and_its_pool_agree_again(fed):
    fed.world.crash("l-us-1")
    fed.world.replace("l-us-1")
    fed.world.run_until(fed.complete, 60)
    fed.world.run(5)
    assert len(keys_of(fed, "local:l-us-1")) == 1


@pytest.mark.slow
def test_a_pool_never_has_more_keys_than_its_bound(fed):
    stack = fed.world.nodes["g"].core.state.stacks["global"]
    stack.learn_keys(bytes([number]) * KEY_BYTES for number in range(50))
    assert len(stack.keys) == POOL_KEYS_MAX


@pytest.mark.slow
def test_datagrams_in_the_names_of_members_cost_a_bounded_number_of_answers(fed, monkeypatch):
    monkeypatch.setattr(sealing, "TOLD_MAX", 2)
    core = fed.world.nodes["r-us"].core
    channel = core.state.stacks["global"].detector.channel
    forged = encode_body(Received("x", "x"))
    frames = [Sealer(channel, name, [LOW]).frame(forged) for name in fed.ids * 5 if name != "r-us"]
    actions = core.on_frames(fed.world.now_ns, "membership", Endpoint("x", 1), frames, "datagram")
    sent = [action for action in actions if isinstance(action, Transmit)]
    assert len(sent) == 2
    assert all(action.lane == "stream" and action.to[0].host in fed.ids for action in sent)


@pytest.mark.slow
def test_a_datagram_does_not_decide_on_which_plane_the_member_is_told(fed):
    """Its source may be false: here the port of another plane than that on which it came."""
    core = fed.world.nodes["r-us"].core
    address = core.state.stacks["global"].table.member("g").address
    frame = Sealer(core.state.stacks["global"].gossip.channel, "g", [LOW]).frame(encode_body(Received("x", "x")))
    source = Endpoint(address.host, address.membership)
    actions = core.on_frames(fed.world.now_ns, "gossip", source, [frame], "datagram")
    assert [(action.to, action.plane) for action in actions if isinstance(action, Transmit)] == [
        ((source,), "membership")
    ]


def test_a_hub_asks_strangers_only_while_it_may_have_forgotten_its_members(federation):
    fed = federation()
    fed.add("g", "global", "us", None)
    fed.world.run(1)
    core = fed.world.nodes["g"].core
    entered_ns = core.state.stacks["global"].entered_ns
    asked = []
    for number, now_ns in enumerate((fed.world.now_ns, entered_ns + AWAY_NS - 1, entered_ns + AWAY_NS)):
        frame = Sealer(12345, f"stranger-{number}", [LOW]).frame(encode_body(Received("x", "x")))
        actions = core.on_frames(now_ns, "membership", Endpoint("x", 1), [frame], "datagram")
        asked.append([action.to for action in actions if isinstance(action, Transmit)])
    assert asked == [[(Endpoint("x", 1),)], [(Endpoint("x", 1),)], []]


@pytest.mark.slow
def test_of_a_flood_with_another_seal_a_few_are_read_and_all_are_counted(fed, monkeypatch):
    core, read = fed.world.nodes["r-us"].core, []
    monkeypatch.setattr(intake, "decode_frame", lambda frame: read.append(frame) or decode_frame(frame))
    frame = Sealer(core.state.stacks["global"].detector.channel, "g", [LOW]).frame(encode_body(Received("x", "x")))
    for burst in range(5):
        core.on_frames(fed.world.now_ns + burst, "membership", Endpoint("x", burst), [frame] * 20, "datagram")
    assert len(read) == sealing.TOLD_MAX
    key = ("mpreg_frames_dropped_total", (("plane", "membership"), ("reason", "unknown_channel")))
    assert core.state.counters[key] == 100


@pytest.mark.slow
def test_in_a_crowd_true_datagrams_are_taken_in_and_of_the_forged_ones_a_few(fed):
    core = fed.world.nodes["r-us"].core
    stack = core.state.stacks["global"]
    channel, body = stack.detector.channel, encode_body(Received("x", "x"))
    forged, true = (Sealer(channel, "g", keys).frame(body) for keys in ([LOW], stack.keys))
    now_ns = fed.world.now_ns + sealing.LOOK_NS
    crowd = [forged, true] * 50
    kept = [frame for frame, _ in core.sealing.screen(now_ns, "membership", [(frame, "x") for frame in crowd])]
    assert (kept.count(true), kept.count(forged)) == (50, sealing.TOLD_MAX)
    actions = core.on_frames(now_ns, "membership", Endpoint("x", 1), kept, "datagram")
    assert any(isinstance(action, Transmit) for action in actions), "a member with another key is told"


@pytest.mark.slow
def test_a_member_with_another_key_is_told_again_after_a_while(fed):
    core = fed.world.nodes["r-us"].core
    channel = core.state.stacks["global"].detector.channel
    frame = Sealer(channel, "g", [LOW]).frame(encode_body(Received("x", "x")))
    counts = []
    for wait_ns in (0, sealing.TELL_NS - 1, 1, 1):
        fed.world.now_ns += wait_ns
        actions = core.on_frames(fed.world.now_ns, "membership", Endpoint("x", 1), [frame], "datagram")
        counts.append(len([action for action in actions if isinstance(action, Transmit)]))
    assert counts == [1, 0, 1, 0]


@pytest.mark.slow
def test_keys_are_answered_only_by_who_has_others(fed):
    core = fed.world.nodes["g"].core
    stack = core.state.own_pool()
    (own,) = stack.keys
    for told, answers, keys in (
        ([own], 0, (own,)), ([LOW, own], 0, (own, LOW)), ([LOW], 1, (own, LOW)), ([HIGH], 1, (HIGH, own, LOW)),
    ):  # fmt: skip
        core.step(fed.world.now_ns)
        core.sealing.on_keys("r-us", Endpoint("asker", 9), PoolKeys("global", tuple(told)))
        sent = [str(action.to[0]) for action in core.finish() if isinstance(action, Transmit)]
        assert (sent, stack.keys) == (["asker:9"] * answers, keys)
    before = stack.keys
    for source, pool in (("r-us", "elsewhere"), ("l-us-1", "global")):  # a pool that it is not in, and no member
        core.sealing.on_keys(source, Endpoint("asker", 9), PoolKeys(pool, (bytes([7]) * KEY_BYTES,)))
        assert (core.finish(), stack.keys) == ([], before)


@pytest.mark.slow
def test_a_datagram_counts_only_on_the_port_of_its_strategy(fed):
    core = fed.world.nodes["r-us"].core
    hosted = core.state.stacks["global"].detector
    frame = Sealer(hosted.channel, "g", core.state.stacks["global"].keys).frame(encode_body(Received("x", "x")))
    for plane, taken in (("gossip", 0), ("membership", 1)):
        core.on_frames(fed.world.now_ns, plane, Endpoint("g", 1), [frame], "datagram")
        key = ("mpreg_frames_dropped_total", (("plane", plane), ("reason", "bad_body")))
        assert core.state.counters.get(key, 0) == taken, "its strategy finds out that this is no message"
