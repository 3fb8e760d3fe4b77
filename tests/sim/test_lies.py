"""A member writes records in the name of another node, newer than any that the node wrote. The node's own word returns.

The same rule brings back a node whose clock went back, or that forgot its earlier life: the pools hold newer records.
"""

import pytest

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import Published
from mpreg_core.limits import CLOCK_AHEAD_MS_MAX
from mpreg_node.crdt.registers import Decision
from mpreg_node.features.messages.records import INTEREST, InterestRecord
from mpreg_node.features.registry.registry import ServiceRecord, service_item
from mpreg_node.features.shared.notices import notice_item
from mpreg_node.features.topology.hierarchy import hub_item
from mpreg_node.wire.hub_summary import HubSummary
from mpreg_testkit.sim.world import address_of

HIGHEST = 2**63 - 1


@pytest.fixture
def fed(fleet):
    """`pay` is served, and `news` awaited, at c-us-1-1."""
    made = fleet()
    made.grow(hubs=1, clusters=2)
    made.world.run_until(made.complete, 15)
    made.world.command("c-us-1-1", lambda core: core.registry.serve("pay"))
    made.world.command("c-us-1-1", lambda core: core.messages.subscribe("news"))
    made.world.run(3)
    return made


def wishes(node, life, now_ms):
    return notice_item(INTEREST, InterestRecord(node, life, HIGHEST), now_ms)


def services(node, life, now_ms):
    return service_item(ServiceRecord(node, life, HIGHEST, Cluster(id=node, services=("false",), node=node)), now_ms)


def summary(node, life, now_ms):
    tier = {"g": "global", "r": "regional", "l": "local"}[node[0]]
    region = "eu" if "eu" in node else "us"
    false = HubSummary(
        hub=node, tier=tier, region=region, address=address_of("liar"), incarnation=life, sequence=HIGHEST
    )
    return hub_item(false, "liar", now_ms)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("lie", "about", "pool", "liar"),
    [
        (wishes, "c-us-1-1", "local:l-us-1", "c-us-1-2"),
        (wishes, "l-us-1", "regional:us", "r-us"),
        (services, "c-us-1-1", "local:l-us-1", "c-us-1-2"),
        (services, "l-us-1", "regional:us", "r-us"),
        (summary, "l-us-1", "regional:us", "r-us"),
        (summary, "l-us-1", "local:l-us-1", "c-us-1-2"),
        (summary, "r-us", "global", "r-eu"),
        (summary, "g", "global", "r-eu"),
    ],
)
def test_a_node_has_the_last_word_on_itself(fed, lie, about, pool, liar):
    world = fed.world
    life = world.wall_ms + (CLOCK_AHEAD_MS_MAX if lie is wishes else 0)
    false = lie(about, life, world.wall_ms)
    world.command(liar, lambda core: core.topics.take(core.state.stacks[pool], false))
    world.command(liar, lambda core: core.state.stacks[pool].publish(false))

    def is_refuted():
        stacks = [node.core.state.stacks.get(pool) for node in world.nodes.values()]
        held = [stack.items.get(false.key) for stack in stacks if stack is not None]
        return len({item and item.stamp for item in held}) == 1 and held[0].origin == about

    assert world.run_until(is_refuted, 30) < 20
    world.run(3)
    assert is_refuted()
    assert world.nodes[about].core.state.incarnation <= world.wall_ms
    assert world.nodes["r-eu"].core.requests.locator.regions("pay") == ["us"]
    world.command("c-eu-1-2", lambda core: core.messages.publish("news", b"1"))
    world.run(1)
    came = [each.event for each in world.nodes["c-us-1-1"].events if isinstance(each.event, Published)]
    assert [message.topic for message in came] == ["news"]


@pytest.mark.slow
@pytest.mark.parametrize(("pool", "at", "liar"), [("global", "g", "r-eu"), ("regional:us", "r-us", "l-us-1")])
def test_nobody_is_sent_to_hubs_that_a_member_invents(fed, pool, at, liar):
    """In the pool of such hubs they must be members. In a pool below, its hub says that they are gone."""
    world = fed.world
    world.run(30)

    def lie(core):
        for number in range(30):
            core.state.stacks[pool].publish(summary(f"r-{number}", world.wall_ms, world.wall_ms))

    world.command(liar, lie)
    world.run(5)
    for node in (at, "l-us-1" if pool != "global" else "r-us"):
        core = world.nodes[node].core
        named = core.joining.book.named_to(world.nodes["l-us-1"].core.state.own_record("regional"))
        assert {"r-us", "r-eu"} <= {hub.hub for hub in named} | {node}
        assert {hub.hub for hub in named} <= set(fed.ids)


@pytest.mark.slow
def test_a_hub_has_the_last_word_on_other_hubs_in_its_own_pool(fed):
    """The other hub cannot refute what is said of it there: it is no member."""
    world = fed.world
    world.run(30)
    false = summary("r-eu", world.wall_ms, world.wall_ms)
    world.command("c-us-1-2", lambda core: core.topics.take(core.state.own_pool(), false))
    world.command("c-us-1-2", lambda core: core.state.own_pool().publish(false))

    def addresses():
        return {
            world.nodes[node].core.state.own_pool().summaries["r-eu"].address.host for node in ("c-us-1-1", "c-us-1-2")
        }

    assert "liar" in addresses()
    assert world.run_until(lambda: addresses() == {"r-eu"}, 20) < 10


@pytest.mark.slow
def test_a_node_that_never_served_anything_says_so_if_others_say_otherwise(fed):
    """The false record is older than the node's life, so it could be one of an earlier life."""
    world = fed.world
    false = services("c-us-1-2", 0, world.wall_ms)
    world.command("c-us-1-1", lambda core: core.topics.take(core.state.own_pool(), false))
    world.command("c-us-1-1", lambda core: core.state.own_pool().publish(false))
    world.run(3)
    assert [name for name, node in world.nodes.items() if node.core.directory.groups("false")] == []


@pytest.mark.slow_except_first
@pytest.mark.parametrize("ahead", ["a bit", "at the end"])
def test_a_decision_that_a_member_invents_counts_until_the_next_one(fed, ahead):
    assert fed.propose("c-us-1-1", "k", 1).decided.status == "committed"
    index = {"a bit": fed.world.wall_ms, "at the end": HIGHEST}[ahead]
    false = Decision(index=index, proposal="false", text=b'"false"')

    def lie(core):
        core.replication.decide(core.state.own_pool(), core.replication.scopes.full("pool", "k"), false)

    fed.world.command("c-us-1-2", lie)
    fed.world.run(3)
    (held,) = fed.world.nodes["c-us-1-1"].core.replication.list("k", "pool")
    assert held.value == ("false" if ahead == "a bit" else 1)
    assert fed.propose("c-us-1-1", "k", 2).applied
    assert fed.world.nodes["l-us-1"].core.replication.list("k", "pool")[0].value == 2
