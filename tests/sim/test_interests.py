"""Every queue group gets its messages, however many there are: from hubs and from leaves."""

from collections import Counter
from dataclasses import replace

import pytest

from mpreg_core.api.node import HealthReport
from mpreg_core.contracts.events import Published
from mpreg_core.errors import NoReceiversError, OverloadedError
from mpreg_core.limits import INTEREST_GROUPS_MAX
from mpreg_node.features.messages import queries, subscribers, unclaimed
from mpreg_node.features.messages import spool as kept
from mpreg_node.features.messages import store_and_forward as custody
from mpreg_node.features.messages.unclaimed import Taken
from mpreg_node.features.shared import tables
from mpreg_node.kernel.events import Examined
from mpreg_node.wire.channels import CONTROL_CHANNEL, TABLE_CHANNEL
from mpreg_testkit.sim.world import address_of

MANY = INTEREST_GROUPS_MAX + 44
HUB, A, B, C = "l-us-1", "c-us-1-1", "c-us-1-2", "c-us-1-3"


def settled(fed, **shape):
    fed.grow(**shape)
    assert fed.world.run_until(fed.complete, 20) < 20
    fed.world.run(6)
    return fed


@pytest.fixture
def fed(fleet):
    return settled(fleet(), hubs=1, clusters=3)


@pytest.fixture
def pool(fleet):
    """One local hub: its leaves find no other."""
    return settled(fleet(), regions=("us",), hubs=1, clusters=3)


def subscribe(fed, node, *interests):
    tokens = []
    fed.world.command(node, lambda core: tokens.extend(core.messages.subscribe(*each) for each in interests))
    return tokens


def groups(count, prefix="jobs"):
    return [(f"{prefix}.{number}" + ".#" * (number % 2), f"q{number}") for number in range(count)]


def topics(count, prefix="jobs"):
    return [f"{prefix}.{number}" for number in range(count)]


def publish(fed, node, *names, safely=False, **more):
    """Gives a list that is filled with what the publisher is told."""
    told = []

    def act(core):
        for name in names:
            if safely:
                core.messages.publish_to_receivers(name, b"2", told.append, **more)
            else:
                core.messages.publish(name, b"1")

    fed.world.command(node, act)
    return told


def came(fed, *nodes, chosen=True):
    """How often each topic came for queue groups, or for plain subscribers."""
    events = [each.event for node in nodes for each in fed.world.nodes[node].events if type(each.event) is Published]
    return Counter(e.topic for e in events for _ in range(len(e.chosen) if chosen else e.plain))


def sent(fed, channel, act, seconds=2):
    """The bytes on a channel because of `act`, by sender and receiver."""
    counted, transmit = Counter(), fed.world._transmit

    def counting(node, action):
        if action.frame[2] == channel:
            counted.update({(node.id, to.host): len(action.frame) for to in action.to})
        transmit(node, action)

    fed.world._transmit = counting
    act()
    fed.world.run(seconds)
    fed.world._transmit = transmit
    return counted


def fanout(fed, node):
    return fed.world.nodes[node].core.messages.fanout


def rows(fed, node):
    return sum(len(each) for pool in fanout(fed, node).propagation.pools.values() for each in pool.sources.values())


def records(fed):
    """The nodes of which somebody holds a record that is not empty."""
    stacks = [stack for node in fed.world.nodes.values() if node.alive for stack in node.core.state.stacks.values()]
    return {node for stack in stacks for node, wants in stack.told["i"].items() if wants.rows}


def findings(fed, kind, word=""):
    """Where `doctor` finds something, after every node has looked at itself."""
    for name in sorted({*fed.ids} - getattr(fed, "old", set())):
        fed.world.command(name, lambda core: core.state.emit(None, Examined(HealthReport("healthy", {}))))
    fed.world.run(4)  # a round for each tier
    views = fed.world.nodes["g"].core.plugin_features["operations"].views()
    return {each.where for each in views if each.kind == kind and word in each.what}


def expired(fed, node):
    return fed.world.nodes[node].core.state.counters.get(("mpreg_messages_expired_total", ()), 0)


@pytest.mark.slow
@pytest.mark.parametrize("safely", [False, True], ids=["plain", "at least once"])
@pytest.mark.parametrize("publisher", ["l-eu-2", A])
def test_each_of_many_groups_gets_its_message_once(fleet, publisher, safely):
    fed = settled(fleet(), hubs=2, clusters=2)
    for number, node in enumerate(fed.ids):
        subscribe(fed, node, *groups(2 * MANY)[number :: len(fed.ids)])
    fed.world.run(2)
    told = publish(fed, publisher, *topics(2 * MANY), safely=safely)
    fed.world.run(4)
    assert came(fed, *fed.ids) == Counter(topics(2 * MANY))
    assert [each.receivers for each in told] == [1] * (2 * MANY * safely)
    assert records(fed) == set()
    assert (rows(fed, HUB), rows(fed, A)) == (2 * MANY - len(fanout(fed, HUB).local), 0)


@pytest.mark.slow
@pytest.mark.parametrize("at", [HUB, A])
def test_a_subscription_costs_the_same_however_many_there_are(fed, at):
    costs = []
    for name, count in (("one", 10), ("two", 2_000)):
        subscribe(fed, at, *groups(count, name))
        fed.world.run(2)
        costs.append(sent(fed, TABLE_CHANNEL, lambda name=name: subscribe(fed, at, (f"new.{name}", "workers"))))
        assert fanout(fed, "l-eu-1").groups(f"new.{name}") == {"workers"}
    assert costs[0] == costs[1]
    assert max(sum(size for link, size in costs[1].items() if node in link) for node in fed.ids) <= 500
    assert {link for link in costs[1] if link[0].startswith("c-")} <= {(A, HUB)}


@pytest.mark.slow
def test_a_change_touches_no_other_row(fed, monkeypatch):
    subscribe(fed, A, *groups(MANY))
    fed.world.run(2)
    put, keys = tables.Table.put, set()
    monkeypatch.setattr(tables.Table, "put", lambda table, tier, key, row: keys.add(key) or put(table, tier, key, row))
    subscribe(fed, A, ("new", "workers"))
    fed.world.run(0.5)
    assert {key for key in keys if key.startswith(("jobs", "new"))} == {"new workers"}


@pytest.mark.slow
@pytest.mark.parametrize("safely", [False, True], ids=["plain", "at least once"])
def test_leaves_of_one_pool_share_a_group_through_their_hub(fed, safely):
    for node in (B, C):
        subscribe(fed, node, ("jobs.*", "workers"), ("jobs.*", ""))
    subscribe(fed, A, ("jobs.*", ""))
    fed.world.run(1)
    links = sent(fed, CONTROL_CHANNEL, lambda: publish(fed, A, *topics(40), safely=safely), 4)
    assert all(HUB in link for link in links)
    assert came(fed, B, C) == Counter(topics(40))
    assert came(fed, B) and came(fed, C)  # noqa: PT018
    assert [came(fed, node, chosen=False) for node in (A, B, C)] == [Counter(topics(40))] * 3


def test_a_leaf_counts_receivers_as_if_it_knew_them_all(fed):
    subscribe(fed, A, ("t", ""), ("#", ""), ("t", "both"))
    subscribe(fed, B, ("t", ""), ("t", "both"))
    subscribe(fed, HUB, ("t", ""))
    subscribe(fed, "c-eu-1-1", ("t", ""), ("t", "far"))
    fed.world.run(1)
    told = publish(fed, A, "t", safely=True)
    fed.world.run(0.5)
    assert [each.receivers for each in told] == [2 + 1 + 1 + 2], "here, B, the hub with all beyond it, the groups"


@pytest.mark.slow
@pytest.mark.parametrize("leases", [0, 10])
def test_a_leaf_hears_at_once_that_the_first_subscriber_came_and_that_the_last_one_went(fed, monkeypatch, leases):
    monkeypatch.setattr(queries, "RECEIVER_LEASES_MAX", leases)
    told = publish(fed, A, "t", safely=True)
    fed.world.run(1)
    (token,) = subscribe(fed, "c-eu-1-1", ("t", "workers"))
    assert fed.world.run_until(lambda: came(fed, "c-eu-1-1"), 1) < 0.9
    fed.world.command("c-eu-1-1", lambda core: core.messages.unsubscribe(token))
    fed.world.run(0.3)
    refused = publish(fed, A, "t", safely=True)
    fed.world.run(3)
    assert [type(each) for each in told + refused] == [Taken, NoReceiversError]
    assert came(fed, "c-eu-1-1") == {"t": 1}


@pytest.mark.slow
@pytest.mark.parametrize("earlier_s", [1.9, 4.9])
def test_a_leaf_sends_a_job_once_and_also_to_a_subscriber_that_comes_a_moment_later(fed, earlier_s):
    """The leaf has asked for the topic so long before."""
    subscribe(fed, B, ("t", "workers"))
    fed.world.run(15)
    publish(fed, A, "t", safely=True)
    fed.world.run(earlier_s)
    publish(fed, A, "t", safely=True)
    fed.world.run(1.2)
    assert (came(fed, B), came(fed, HUB, chosen=False)) == ({"t": 2}, {})
    subscribe(fed, C, ("t", ""))
    fed.world.run(3)
    assert (came(fed, B), came(fed, C, chosen=False)) == ({"t": 2}, {"t": 1})


@pytest.mark.slow
def test_a_leaf_asks_once_for_many_messages_and_again_if_its_query_is_lost(fed, monkeypatch):
    subscribe(fed, B, ("t", ""))
    fed.world.run(1)
    asked, answer = [], queries.ReceiverLeases.on_query
    monkeypatch.setattr(
        queries.ReceiverLeases, "on_query", lambda *all_: answer(*all_) if asked.append(1) or asked[1:] else 0
    )
    told = []
    for _ in range(10):
        fed.world.command(A, lambda core: core.messages.publish_to_receivers("t", b"1", told.append))
        fed.world.run(0.1)
    assert (len(asked), len(told), came(fed, B, chosen=False)) == (2, 10, {"t": 10})


@pytest.mark.slow
def test_a_leaf_whose_hub_is_silent_takes_a_bounded_number_of_messages_if_their_publishers_wait(fed, monkeypatch):
    monkeypatch.setattr(queries.ReceiverLeases, "on_query", lambda *_: None)
    monkeypatch.setattr(unclaimed, "CUSTODY_MESSAGES_MAX", 2)
    subscribe(fed, B, ("t", ""))
    hasty = publish(fed, A, "t", safely=True, wait_ns=1_000)
    told = publish(fed, A, "t", "t", safely=True)
    fed.world.run(2)
    assert [type(each) for each in hasty + told] == [NoReceiversError, OverloadedError, Taken]
    assert came(fed, B, chosen=False) == {"t": 1}


@pytest.mark.slow
@pytest.mark.parametrize("end", ["crash", "leave"])
def test_leaves_reach_each_other_while_their_hub_is_gone(pool, end):
    subscribe(pool, B, *groups(MANY))
    subscribe(pool, C, ("news", ""))
    pool.world.run(1)
    getattr(pool.world, end)(HUB)
    assert pool.world.run_until(lambda: fanout(pool, A).receivers("news"), 5) < 5
    subscribe(pool, B, ("late", "workers"))
    pool.world.run(1)
    names = (*topics(MANY), "late")
    publish(pool, A, "news", *names)
    told = publish(pool, A, "news", *names, safely=True)
    pool.world.run(10)
    assert came(pool, B) == Counter(names * 2)
    assert came(pool, C, chosen=False)["news"] == 2
    assert {each.receivers for each in told} == {1}
    pool.world.start(HUB)
    assert pool.world.run_until(lambda: pool.complete() and not records(pool), 40) < 40
    assert (rows(pool, A), rows(pool, HUB)) == (0, MANY + 2)


@pytest.mark.slow
def test_a_leaf_keeps_messages_for_its_dead_hub_which_reports_those_that_nobody_wants(pool):
    subscribe(pool, "g", ("t", "workers"))
    pool.world.run(1)
    pool.world.crash(HUB)
    pool.world.run(8)
    told = publish(pool, A, "t", "nobody.wants", safely=True)
    pool.world.run(1)
    assert [each.receivers for each in told] == [1, 1]
    pool.world.start(HUB)
    assert pool.world.run_until(lambda: expired(pool, HUB), 60) < 60
    pool.world.run(1)
    assert (came(pool, "g"), expired(pool, HUB)) == ({"t": 1}, 1)
    assert findings(pool, "limit_exceeded", "UNCLAIMED_S_MAX") == {HUB}


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "value"), [("CUSTODY_MESSAGES_MAX", 2), ("CUSTODY_BYTES_MAX", 8)])
def test_doctor_says_if_a_job_is_dropped_that_waits_for_a_worker(pool, monkeypatch, limit, value):
    for module in (custody, kept):
        monkeypatch.setattr(module, limit, value, raising=False)
    subscribe(pool, B, ("t", "q"))
    pool.world.run(10)
    pool.world.crash(B)
    pool.ids.remove(B)
    publish(pool, HUB, "t", safely=True)
    pool.world.run(25)
    for number in range(9):
        pool.world.command(HUB, lambda core, it=number: core.messages.subscribe(f"t{it}", "", acknowledges=True))
        publish(pool, HUB, f"t{number}", safely=True)
    pool.world.run(3)
    assert findings(pool, "limit_exceeded", limit) == {HUB}
    assert expired(pool, HUB) >= 1


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["RECENT_MESSAGES_MAX", "RECENT_BYTES_MAX"])
def test_doctor_says_if_a_subscriber_that_moved_may_have_missed_messages(fleet, monkeypatch, limit):
    monkeypatch.setattr(custody, limit, 2)
    fed = settled(fleet(), regions=("us",), hubs=1, clusters=0)
    for count, found in ((2, set()), (3, {HUB})):
        publish(fed, HUB, *topics(count), safely=True, allow_no_receivers=True)
        fed.world.command(HUB, lambda core: core.messages.custody.missed("#"))
        assert findings(fed, "limit_exceeded", limit) == found


@pytest.mark.slow
def test_doctor_says_if_a_node_has_refused_subscriptions(pool, monkeypatch):
    monkeypatch.setattr(subscribers, "SUBSCRIPTIONS_MAX", 2)
    subscribe(pool, A, *groups(2))
    assert findings(pool, "limit_exceeded") == set()
    with pytest.raises(OverloadedError, match="subscribe at another node"):
        subscribe(pool, A, ("t", ""))
    assert findings(pool, "limit_exceeded", "SUBSCRIPTIONS_MAX") == {A}


@pytest.mark.slow
def test_a_hub_that_restarts_keeps_messages_for_a_region_that_is_cut_off(fed):
    subscribe(fed, "l-eu-1", ("news", ""), *groups(MANY))
    fed.world.run(1)
    away = [node for node in fed.ids if "-eu" in node]
    fed.world.network.partition(away, [node for node in fed.ids if node not in away])
    fed.world.run(15)
    fed.world.crash("r-us")
    fed.world.start("r-us")
    fed.world.run(5)
    told = publish(fed, A, "news", *topics(MANY), safely=True)
    fed.world.run(20)
    assert {type(each) for each in told} == {Taken}
    fed.world.network.heal()
    assert fed.world.run_until(lambda: len(came(fed, "l-eu-1")) == MANY, 40) < 40
    assert fed.world.run_until(lambda: came(fed, "l-eu-1", chosen=False)["news"], 20) < 20


@pytest.mark.slow
def test_a_leaf_that_moves_to_another_hub_takes_its_groups_along(fleet):
    fed = settled(fleet(), regions=("us",), hubs=2, clusters=1)
    subscribe(fed, A, *groups(MANY))
    fed.world.run(1)
    fed.world.crash(HUB)
    assert fed.world.run_until(lambda: fed.world.nodes[A].core.state.parent == "l-us-2", 30) < 30
    fed.world.run(2)
    publish(fed, "c-us-2-1", *topics(MANY))
    fed.world.run(1)
    assert came(fed, A) == Counter(topics(MANY))


@pytest.mark.slow
def test_groups_are_reached_while_a_standby_waits_leads_and_has_stepped_down(fed):
    primary = "r-us"
    settings = replace(
        fed.world.nodes[primary].core.state.settings,
        id="standby",
        address=address_of("standby"),
        stands_by_for=primary,
        primary_address=address_of(primary),
    )
    standby = fed.world.add(settings, fed.world.nodes[primary].core.state.parts_of)
    places = {"standby": "s", A: "a", "l-eu-1": "far"}
    for node, prefix in places.items():
        subscribe(fed, node, *groups(MANY, prefix))
    for turn, change in enumerate((id, fed.world.crash, fed.world.start), start=1):
        change(primary)
        fed.world.run(25)
        assert standby.core.state.stands_by == (turn != 2)
        for node in places:
            publish(fed, node, *(f"{prefix}.{MANY - 1}" for prefix in places.values()))
        fed.world.run(1)
        for node, prefix in places.items():
            assert came(fed, node) == {f"{prefix}.{MANY - 1}": 3 * turn}, (turn, node)


# beside nodes without tables
