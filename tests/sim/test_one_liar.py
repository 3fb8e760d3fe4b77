"""One liar among N: a member with valid keys lies for a minute, and all others stay what they are.

Each row of `LIES` is one lie, told again and again about a node and about the hub of its pool. Whatever the lie is, no
honest node fails, leaves or moves for anybody, and each one answers under its own address.
"""

from functools import partial

import pytest
from certified import Certified
from liar import ELSEWHERE, LIAR, POOL, VICTIMS, Liar
from msgspec.structs import replace

from mpreg_core.contracts.events import MemberChanged, NodeStateChanged, ParentChanged
from mpreg_core.contracts.members import Speaks
from mpreg_detector_swim.messages import FAILED, SUSPECT, News, Ping, Update
from mpreg_node.kernel.frames import Goodbye, PoolKeys, Welcome
from mpreg_node.kernel.pool_stack import member_item
from mpreg_node.wire.seal import KEY_BYTES
from mpreg_testkit.sim.world import address_of

pytestmark = pytest.mark.slow


def says(jump=0, **fields):
    """A false record of the victim, `jump` above its newest."""

    def lie(liar, victim):
        true = liar.record(victim)
        false = replace(true, incarnation=true.incarnation + jump, **fields)
        liar.gossip(member_item(false, victim, liar.world.wall_ms))

    return lie


def jumps(liar, victim):
    says(liar.world.wall_ms - liar.record(victim).incarnation, status="failed")(liar, victim)


def accuses(status):
    """In the detector's own messages, in the liar's name and in the names of all others."""

    def lie(liar, victim):
        detector, incarnation = liar.stack.detector, liar.record(victim).incarnation
        liar.say(detector, News((Update(victim, status, incarnation, LIAR),)))
        for name in set(liar.others) - {victim}:
            news = News((Update(victim, status, incarnation, name),))
            liar.say_as(name, detector, news, [each for each in liar.others if each != name])

    return lie


def accuses_all(liar, victim):
    for other in liar.others:
        says(status="failed")(liar, other)


def pings_above(liar, victim):
    liar.say(liar.stack.detector, Ping(1, victim, liar.world.wall_ms), [victim])


def says_goodbye(liar, victim):
    gone = replace(liar.record(victim), status="left")
    liar.tell(Goodbye(POOL, gone), [each for each in liar.others if each != victim])


def welcomes(pool, **fields):
    """Nobody has asked."""

    def lie(liar, victim):
        true = liar.record(victim)
        liar.tell(Welcome(pool, (replace(true, **fields), liar.record(LIAR)), keys=(bytes(KEY_BYTES),)))

    return lie


def tells_keys(liar, victim):
    """Others to each member, and each time higher ones."""
    for other in liar.others:
        liar.told += 4
        false = tuple((2**128 - 2**64 + liar.told + number).to_bytes(KEY_BYTES) for number in range(4))
        liar.tell(PoolKeys(POOL, false), [other])


LIES = {
    "it failed": says(status="failed"),
    "it failed later": says(1, status="failed"),
    "it failed in the far future": jumps,
    "it is suspect": says(status="suspect"),
    "it left": says(status="left"),
    "it left later": says(1, status="left", proof=bytes(16)),
    "it drains": says(1, draining=True),
    "it is here": says(1, address=ELSEWHERE),
    "it was always here": says(address=ELSEWHERE),
    "it started again here": says(1, address=ELSEWHERE, started_ms=1 << 41),
    "it is here and was first": says(1, address=ELSEWHERE, started_ms=0),
    "it is of another tier": says(1, tier="regional"),
    "it is at home elsewhere": says(1, region="eu", home="l-eu-1"),
    "it speaks otherwise": says(1, speaks=(Speaks("failure_detector", "phi", 1, 1), Speaks("gossip", "x", 1, 1))),
    "it started again and speaks otherwise": says(1, started_ms=1 << 41, speaks=(Speaks("gossip", "x", 1, 1),)),
    "all others failed": accuses_all,
    "the detectors suspect it": accuses(SUSPECT),
    "the detectors convict it": accuses(FAILED),
    "its incarnation is old": pings_above,
    "its good-bye": says_goodbye,
    "a welcome says that it failed": welcomes(POOL, status="failed"),
    "a welcome says that it is here": welcomes(POOL, address=ELSEWHERE),
    "a welcome to another pool": welcomes("local:l-us-9"),
    "the pool has other keys": tells_keys,
}


def is_lost(event, honest):
    """True if an honest node failed, left or moved."""
    match event:
        case MemberChanged(change=change, member=member):
            return change in ("failed", "left") and member.id in honest
        case ParentChanged() | NodeStateChanged():
            return True
    return False


@pytest.mark.parametrize("lie", LIES)
def test_whatever_one_member_says_all_others_stay_members_ready_and_reachable(fleet, lie):
    fed = fleet(make_core=Certified)
    fed.grow(regions=("us",), clusters=3, secured=True)
    fed.world.run_until(fed.complete, 15)
    fed.world.run(5)
    honest = set(fed.ids) - {LIAR}
    for name in honest:
        fed.world.nodes[name].events.clear()
    liar = Liar(fed)
    for _ in range(60):
        for victim in VICTIMS:
            fed.world.later(0.3 * (victim == VICTIMS[0]), partial(LIES[lie], liar, victim))
        fed.world.run(1)
    lost = [(name, o.event) for name in honest for o in fed.world.nodes[name].events if is_lost(o.event, honest)]
    assert lost == []
    for name in honest:
        for stack in fed.world.nodes[name].core.state.lowest_first():
            for member in stack.table.present():
                assert member.address == address_of(member.id)
    for victim in VICTIMS:
        for asker in ("c-us-1-3", "c-us-2-1"):
            reply = fed.request(asker, "mpreg.echo", node=victim).reply
            assert (reply.code, reply.where) == ("", victim)
