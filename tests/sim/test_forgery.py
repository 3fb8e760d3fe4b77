"""Somebody sends well-formed messages under the names of others, and the pools live on.

Every message of core and of the strategies is made with values that fit it: ids of members and of nobody, incarnations
up to the highest, records and items that claim what is not so. Some values are at the edge of what the wire carries:
the highest integer, infinite floats, empty and long texts, items whose flags do not fit their topic. A stranger can
only send datagrams. A hostile member has the keys of the pools as well.

The simulator ends a run if core raises, so each of these messages must be refused, and not only survived.
"""

from math import inf, nan
from random import Random

import msgspec
import pytest
from msgspec import Struct, inspect
from msgspec.structs import replace

from mpreg_core.contracts.gossip import Item
from mpreg_core.contracts.members import Address, Member
from mpreg_core.frames.codec import encode_body, encode_frame
from mpreg_core.names import Endpoint
from mpreg_node.features.messages.records import INTEREST, MESSAGE, InterestRecord, MessageRecord
from mpreg_node.features.operations.census import CENSUS, CensusNotice
from mpreg_node.features.operations.findings import FINDING, FindingsNotice
from mpreg_node.features.operations.spread import PROBE, ProbeRecord
from mpreg_node.features.registry.registry import SERVICE_RECORD, ServiceRecord
from mpreg_node.features.state.replication import STATE
from mpreg_node.features.topology.hierarchy import HUB
from mpreg_node.kernel.item_store import make_stamp
from mpreg_node.kernel.pool_stack import member_item
from mpreg_node.wire.channels import CONTROL_CHANNEL
from mpreg_node.wire.hub_summary import HubSummary
from mpreg_node.wire.seal import KEY_BYTES, Sealer

RECORDS = (
    (HUB, HubSummary),
    (SERVICE_RECORD, ServiceRecord),
    (INTEREST, InterestRecord),
    (FINDING, FindingsNotice),
    (CENSUS, CensusNotice),
    (MESSAGE, MessageRecord),
    (PROBE, ProbeRecord),
    (f"{STATE}/x", int),
    (f"{STATE}/f", int),
)
"""What core's items hold, by the beginning of their keys; a member's record apart."""

ROUNDS = 10
FRAMES = 60
"""A round, at each node; the rounds are 100 ms apart."""


class Forger:
    """Makes messages of any type, in the name of `ids` and of some who do not exist."""

    def __init__(self, fed, seed):
        self.fed, self.rng = fed, Random(seed)
        self.ids = [*fed.ids, "nobody-1", "nobody-2"]
        self.pools = sorted({pool for node in fed.world.nodes.values() for pool in node.core.state.stacks})

    def is_wild(self):
        """Now and then: a message with many such values would be refused as a whole."""
        return self.rng.random() < 0.05

    def number(self):
        wall_ms = self.fed.world.wall_ms
        if self.is_wild():
            return 2**64 - 1
        return self.rng.choice((0, 1, 2, 3, 7, 1 << 20, wall_ms, wall_ms + 1, (1 << 62) - 1, (1 << 63) - 1))

    def member(self):
        node = self.fed.world.nodes.get(self.rng.choice(self.ids), self.fed.world.nodes["g"])
        true = node.core.state.own_record(self.rng.choice(("local", "regional", "global")))
        address = self.rng.choice((true.address, Address(self.rng.choice(self.ids), 1, 2, 3, 4)))
        status, started_ms = self.rng.choice(("alive", "suspect", "failed", "left")), self.number()
        fields = {"incarnation": self.number(), "status": status, "started_ms": started_ms, "address": address}
        return replace(true, id=self.rng.choice(self.ids), **fields)

    def item(self):
        rng, wall_ms = self.rng, self.fed.world.wall_ms
        if rng.random() < 0.5:
            member = self.member()
            item = member_item(member, member.id, wall_ms)
        else:
            topic, kind = rng.choice(RECORDS)
            name = rng.choice(self.ids)
            record = self.value(inspect.type_info(kind))
            if isinstance(record, list):
                record[0] = name
            key, payload = f"{topic}/{name}", msgspec.msgpack.encode(record)
            kept = topic not in (MESSAGE, PROBE)
            item = Item(key, make_stamp(payload, key), payload, name, wall_ms, kept=kept)
        return replace(item, kept=not item.kept) if self.is_wild() else item

    def value(self, kind, depth=0):
        rng = self.rng
        match kind:
            case inspect.StructType(cls=cls) if cls in (Item, Member):
                return msgspec.to_builtins(self.item() if cls is Item else self.member(), builtin_types=(bytes,))
            case inspect.StructType():
                values = [self.value(field.type, depth + 1) for field in kind.fields]
                if kind.array_like:
                    return [kind.tag, *values] if kind.tag is not None else values
                return dict(zip((field.encode_name for field in kind.fields), values, strict=True))
            case inspect.UnionType():
                return self.value(rng.choice(kind.types), depth)
            case inspect.IntType():
                return min(max(self.number(), kind.ge or 0), kind.le if kind.le is not None else (kind.lt or 2**63) - 1)
            case inspect.StrType():
                return rng.choice(("", "x" * 4096, "#")) if self.is_wild() else rng.choice((*self.ids, *self.pools))
            case inspect.BytesType():
                return rng.randbytes(kind.min_length or 9)
            case inspect.BoolType():
                return rng.random() < 0.5
            case inspect.FloatType():
                return rng.choice((inf, -inf, nan, 1e308)) if self.is_wild() else rng.random()
            case inspect.LiteralType():
                return rng.choice(kind.values)
            case inspect.VarTupleType() | inspect.ListType():
                return [self.value(kind.item_type, depth + 1) for _ in range(0 if depth > 5 else rng.randrange(4))]
            case inspect.TupleType():
                return [self.value(each, depth + 1) for each in kind.item_types]
            case inspect.DictType():
                return {self.value(kind.key_type, depth + 1): self.value(kind.value_type, depth + 1)}
            case inspect.Metadata():
                return self.value(kind.type, depth)
            case _:
                return None

    def message(self, kinds) -> Struct | None:
        kind = self.rng.choice(kinds)
        try:
            return msgspec.convert(self.value(inspect.type_info(kind)), kind, strict=False)
        except msgspec.ValidationError:
            return None


def attack(fed, seed, frame_of):
    """Frames at every node, for a while. `frame_of(stack, hosted, source, body)` makes those for machines of pools."""
    forger = Forger(fed, seed)
    for _ in range(ROUNDS):
        for node in list(fed.world.nodes.values()):
            for _ in range(FRAMES):
                source = forger.rng.choice(forger.ids)
                machines = [place for place in node.core.pools.channels.values() if place[1].part.messages]
                place = forger.rng.choice([None, *machines])
                controls = node.core._ingress._channels[CONTROL_CHANNEL].handlers
                message = forger.message(tuple(controls) if place is None else place[1].part.messages)
                if message is None:
                    continue
                if place is None:
                    frame, plane = encode_frame(CONTROL_CHANNEL, source, encode_body(message)), "membership"
                else:
                    frame, plane = frame_of(*place, source, encode_body(message)), place[1].plane
                actions = node.core.on_frames(fed.world.now_ns, plane, Endpoint("stranger", 9), [frame], "datagram")
                fed.world._do(node, actions)
        fed.world.run(0.1)


def records(fed):
    tables = [(name, stack) for name, node in fed.world.nodes.items() for stack in node.core.state.lowest_first()]
    return {(name, stack.pool): {e.member.id: e.member for e in stack.table} for name, stack in tables}


@pytest.mark.slow
@pytest.mark.parametrize("combination", ["default", "mixed tiers"])
@pytest.mark.parametrize("guess", ["the channel", "a key"])
def test_datagrams_of_a_stranger_change_nothing(fleet, combination, guess):
    fed = fleet(combination=combination)
    fed.grow(hubs=1)
    fed.world.run_until(fed.complete, 15)
    fed.world.run(3)
    before = records(fed)

    def frame_of(stack, hosted, source, body):
        if guess == "a key":
            return Sealer(hosted.channel, source, [bytes(KEY_BYTES)]).frame(body)
        return encode_frame(hosted.channel, source, body)

    attack(fed, 1, frame_of)
    after = records(fed)
    assert {place: sorted(members) for place, members in after.items()} == {
        place: sorted(members) for place, members in before.items()
    }
    for place, members in after.items():
        for name, member in members.items():
            assert member.status == "alive"
            assert member.address == before[place][name].address
            assert member.incarnation <= before[place][name].incarnation + 3  # it may tell its new coordinates
    assert fed.request("c-us-1-1", "mpreg.echo", node="c-eu-1-1").reply.payload == b'"hi"'


@pytest.mark.slow
@pytest.mark.parametrize("combination", ["default", "mixed tiers"])
def test_pools_recover_from_a_hostile_member(fleet, combination):
    """No node stops, all see each other at their true places again, and no incarnation is out of reach."""
    fed = fleet(combination=combination)
    fed.grow(hubs=1)
    fed.world.run_until(fed.complete, 15)
    fed.world.run(3)
    before = records(fed)
    attack(fed, 1, lambda stack, hosted, source, body: Sealer(hosted.channel, source, stack.keys).frame(body))

    def is_well():
        after = records(fed)
        found = [after.get(place, {}).get(name) for place, members in before.items() for name in members]
        return all(member and member.status == "alive" and member.address.host == member.id for member in found)

    assert fed.world.run_until(is_well, 120) < 60
    assert {node.core.state.phase for node in fed.world.nodes.values()} == {"ready"}
    highest = max(member.incarnation for members in records(fed).values() for member in members.values())
    assert highest <= fed.world.wall_ms


@pytest.mark.slow_except_first
@pytest.mark.parametrize("status", ["alive", "failed", "left"])
@pytest.mark.parametrize("name", ["c-us-1-1", "l-us-1", "c-new"])
def test_a_node_gets_back_in_whatever_the_pools_were_told_of_its_id(fleet, status, name):
    """It remembers no earlier life; `c-new` had none, and its id was used before it ever started."""
    fed = fleet()
    fed.grow(regions=("us",), clusters=2)
    fed.world.run_until(fed.complete, 15)
    if name != "c-new":
        fed.world.crash(name)
        fed.world.nodes[name].disk.wipe()

    def deceive(core):
        for stack in core.state.lowest_first():
            record = stack.table.member(name) or core.state.own_record(stack.tier)
            fields = {
                "id": name,
                "incarnation": core.state.wall_ms,
                "status": status,
                "address": Address("x", 1, 2, 3, 4),
            }
            stack.take(replace(record, **fields), "gossip")

    for node in fed.world.nodes.values():
        if node.alive:
            fed.world.command(node.id, deceive)
    if name == "c-new":
        fed.add(name, "cluster", "us", "l-us-1")
    else:
        fed.world.start(name)
    core = fed.world.nodes[name].core

    def is_back():
        """Ready, and alive at its own address for all members of its pools."""
        held = [members.get(name) for (_, pool), members in records(fed).items() if pool in core.state.stacks]
        is_seen = all(record and record.status == "alive" and record.address.host == name for record in held)
        return core.state.phase == "ready" and is_seen

    assert fed.world.run_until(is_back, 120) < 60
