"""What members say in the names of nodes that were never heard takes a bounded room. Members always have some."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.members import Address
from mpreg_core.limits import UNHEARD_BYTES_MAX
from mpreg_node.features.messages.records import INTEREST, InterestRecord
from mpreg_node.features.registry.registry import ServiceRecord, service_item
from mpreg_node.features.shared.notices import notice_item
from mpreg_node.features.topology.hierarchy import hub_item
from mpreg_node.kernel.pool_stack import member_item
from mpreg_node.kernel.unverified_quota import TIMES
from mpreg_node.wire.hub_summary import HubSummary

LONG = "x" * 200


def wishes(node, life):
    return notice_item(INTEREST, InterestRecord(node, life, 1, tuple(f"{LONG}{each}" for each in range(64))), life)


def hub_with_nodes(node, life):
    place = Address("h", 1, 2, 3, 4)
    ids = tuple(f"{each}" for each in range(900))
    hub = HubSummary(hub=node, tier="regional", region="us", address=place, incarnation=life, sequence=1, ids=ids)
    return hub_item(hub, node, life)


def services(node, life):
    cluster = Cluster(id=node, node=node, services=tuple(f"{LONG}{each}" for each in range(64)))
    return service_item(ServiceRecord(node, life, 1, cluster), life)


@pytest.fixture
def fed(federation):
    return formed(federation, settle_s=1, regions=("us",), hubs=1, clusters=2)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("record", [wishes, services])
@pytest.mark.parametrize("are_members", [False, True])
def test_records_of_nodes_that_do_not_exist_take_a_bounded_room(fed, record, are_members):
    core, life = fed.world.nodes["c-us-1-1"].core, fed.world.wall_ms
    stack, taken = core.state.own_pool(), 0
    core.step(fed.world.now_ns)
    core.state.sender = "liar"
    for number in range(UNHEARD_BYTES_MAX // TIMES // len(record("x-1", life).payload) + 9):
        if are_members and number < 900:
            member = replace(stack.table.member("c-us-1-2"), id=f"x-{number}")
            core.topics.take(stack, member_item(member, "liar", life))
        item = record(f"x-{number}", life)
        if core.topics.is_news(stack, item):
            core.topics.take(stack, item)
            taken += len(item.payload)
    assert UNHEARD_BYTES_MAX * 0.9 < TIMES * taken < UNHEARD_BYTES_MAX
    with pytest.raises(ValueError, match="never contacted this node"):
        core.topics.take(stack, item)

    newcomer = replace(stack.table.member("c-us-1-2"), id="new")
    core.topics.take(stack, member_item(newcomer, "liar-2", life))
    if not are_members:
        core.topics.take(stack, record("new", life))
        assert (stack.items.get(record("x-0", life).key), stack.told[item.key[0]].get("x-0")) == (None, None)
    assert core.topics.is_news(stack, record("c-us-1-2", life)), "a member that was heard has room"
    core.topics.take(stack, record("c-us-1-2", life))
    stack.forget("x-5")
    assert core.topics.is_news(stack, item), "if one of them is forgotten, there is room for another one"


@pytest.mark.slow
def test_only_the_hub_itself_tells_what_is_below_it(fed):
    """In a pool of which it is no member, others relay its summary without that."""
    core, life = fed.world.nodes["c-us-1-1"].core, fed.world.wall_ms
    stack, item = core.state.own_pool(), hub_with_nodes("r-eu", life - 1_000)
    assert not core.topics.is_news(stack, item)
    core.topics.take(stack, item)
    assert "r-eu" not in stack.summaries
