"""Messages that are to arrive at least once do, whatever is cut, crashes or restarts on their way."""

from itertools import pairwise

import pytest
from fleets import formed

from mpreg_core.contracts.events import Published
from mpreg_core.errors import OverloadedError, StorageError
from mpreg_core.units import NS_PER_S
from mpreg_node.features.messages import spool as kept_messages
from mpreg_node.features.messages import store_and_forward as custody
from mpreg_node.features.messages.records import Deliver, MessageRecord, message_item
from mpreg_node.features.messages.store_and_forward import JOIN_GRACE_NS
from mpreg_node.features.shared.journaled_store import CUSTODY_JOURNAL

pytestmark = pytest.mark.slow

SETTLED_S = JOIN_GRACE_NS / NS_PER_S + 1
LONG_S = 25


@pytest.fixture
def fed(federation):
    made = formed(federation, hubs=2, clusters=2)
    made.world.run(SETTLED_S)
    yield made
    for node in made.world.nodes.values():
        custody_ = node.core.messages.custody
        assert custody_.kept._bytes == sum(entry.size for entry in custody_.kept), node.id


def subscribe(fed, node, pattern, queue=""):
    fed.world.command(node, lambda core: core.messages.subscribe(pattern, queue))
    fed.world.run(0.5)


def publish(fed, node, topic, payload=b"1", *, at_least_once=True, **how):
    """Publish; gives a list that is filled once the message is safe or refused."""
    told = []

    def act(core):
        if at_least_once:
            core.messages.publish_to_receivers(topic, payload, told.append, allow_no_receivers=True, **how)
        else:
            core.messages.publish(topic, payload)

    fed.world.command(node, act)
    return told


def is_refused(fed, node, topic):
    told = publish(fed, node, topic, wait_ns=NS_PER_S // 10)
    fed.world.run(0.2)
    return [type(each) for each in told] == [OverloadedError]


def came(fed, node):
    return [o.event.topic for o in fed.world.nodes[node].events if isinstance(o.event, Published)]


def chosen(fed, node):
    return [o.event.topic for o in fed.world.nodes[node].events if isinstance(o.event, Published) and o.event.chosen]


def kept(fed):
    """The nodes that have messages in custody, and how many."""
    return {node: len(each.core.messages.custody) for node, each in fed.world.nodes.items() if each.alive} | {}


def until(fed, condition, within_s):
    fed.world.run_until(condition, within_s)
    assert condition()


def given_up(fed, node):
    """How many messages a node has given up, as its operator sees it."""
    return fed.world.nodes[node].core.state.counters.get(("mpreg_messages_expired_total", ()), 0)


def nothing_kept(fed):
    return not any(kept(fed).values())


def cut_off(fed, region):
    """Apart from all others."""
    away = [node for node in fed.ids if f"-{region}" in node]
    fed.world.network.partition(away, [node for node in fed.ids if node not in away])


def test_it_arrives_once_where_nothing_is_wrong_and_nobody_keeps_it(fed):
    subscribe(fed, "c-eu-1-1", "orders.#")
    safe = publish(fed, "c-us-1-1", "orders.1")
    assert not safe, "its record is not durable yet"
    fed.world.run(1)
    assert safe
    assert came(fed, "c-eu-1-1") == ["orders.1"]
    assert {node for node, count in kept(fed).items() if count} == {"c-us-1-1", "l-us-1"}, "for a moment"
    fed.world.run(2)
    assert nothing_kept(fed)


def test_what_nobody_wants_goes_nowhere_and_a_last_node_writes_nothing(fed):
    publish(fed, "c-us-1-1", "users.1")
    subscribe(fed, "c-eu-1-1", "orders.#")
    publish(fed, "c-us-1-1", "orders.1")
    fed.world.run(3)
    assert nothing_kept(fed)
    assert came(fed, "c-eu-1-1") == ["orders.1"]
    assert CUSTODY_JOURNAL not in fed.world.nodes["c-eu-1-1"].disk.journals
    assert CUSTODY_JOURNAL in fed.world.nodes["r-us"].disk.journals


def test_it_arrives_after_a_cut_that_costs_another_message(fed):
    subscribe(fed, "c-eu-1-1", "orders.#")
    cut_off(fed, "eu")
    publish(fed, "c-us-1-1", "orders.sure")
    publish(fed, "c-us-1-1", "orders.lost", at_least_once=False)
    fed.world.run(4)
    fed.world.network.heal()
    until(fed, lambda: "orders.sure" in came(fed, "c-eu-1-1"), LONG_S)
    fed.world.run(LONG_S)
    assert came(fed, "c-eu-1-1") == ["orders.sure"]
    assert nothing_kept(fed)


@pytest.mark.parametrize("crashed", ["c-us-1-1", "l-us-1", "r-us"])
def test_it_survives_the_crash_and_restart_of_whoever_has_it(fed, crashed):
    subscribe(fed, "c-eu-1-1", "orders.#")
    cut_off(fed, "eu")
    safe = publish(fed, "c-us-1-1", "orders.1")
    until(fed, lambda: safe, 1)
    fed.world.run(0 if crashed == "c-us-1-1" else 1)
    fed.world.crash(crashed)
    fed.world.run(1)
    fed.world.network.heal()
    fed.world.start(crashed)
    until(fed, lambda: "orders.1" in came(fed, "c-eu-1-1"), LONG_S)
    fed.world.run(LONG_S)
    assert nothing_kept(fed)


def test_a_queue_groups_message_goes_to_another_member_when_the_first_dies_with_it(fed):
    for node in ("c-eu-1-1", "c-eu-1-2"):
        subscribe(fed, node, "jobs.#", "workers")
    fed.world.network.block("l-eu-1", "c-eu-1-1")
    fed.world.network.block("l-eu-1", "c-eu-1-2")
    publish(fed, "c-us-1-1", "jobs.1")
    fed.world.run(0.5)
    (entry,) = [each for each in fed.world.nodes["l-eu-1"].core.messages.custody.kept if each.kept.group]
    ((_, first),) = entry.waiting
    second = "c-eu-1-2" if first == "c-eu-1-1" else "c-eu-1-1"
    fed.world.crash(first)
    fed.world.network.heal()
    until(fed, lambda: chosen(fed, second), LONG_S)
    assert chosen(fed, second) == ["jobs.1"]
    fed.world.run(LONG_S)
    assert nothing_kept(fed)


def test_a_queue_groups_message_waits_for_the_next_member_when_the_only_one_dies_with_it(fed):
    subscribe(fed, "c-eu-1-1", "jobs.#", "workers")
    fed.world.network.block("l-eu-1", "c-eu-1-1")
    publish(fed, "c-us-1-1", "jobs.1")
    fed.world.run(0.5)
    fed.world.crash("c-eu-1-1")
    fed.world.run(60)
    subscribe(fed, "c-eu-2-1", "jobs.#", "workers")
    until(fed, lambda: chosen(fed, "c-eu-2-1") == ["jobs.1"], LONG_S)


def test_a_queue_groups_message_that_is_done_does_not_come_again_after_a_restart(fed):
    subscribe(fed, "c-us-1-1", "jobs.#", "workers")
    publish(fed, "c-us-1-1", "jobs.1")
    fed.world.run(0.5)
    assert chosen(fed, "c-us-1-1") == ["jobs.1"]
    fed.world.crash("c-us-1-1")
    fed.world.start("c-us-1-1")
    subscribe(fed, "c-us-1-1", "jobs.#", "workers")
    fed.world.run(LONG_S)
    assert chosen(fed, "c-us-1-1") == []


@pytest.mark.parametrize("queue", ["", "workers"])
def test_a_message_that_is_sent_again_because_its_receipt_was_lost_comes_once(fed, queue):
    subscribe(fed, "c-eu-1-1", "jobs.#", queue)
    for giver, taker in pairwise(("c-us-1-1", "l-us-1", "r-us", "r-eu", "l-eu-1", "c-eu-1-1")):
        fed.world.network.block(taker, giver)
    publish(fed, "c-us-1-1", "jobs.1")
    fed.world.run(2)
    assert sum(kept(fed).values()) > 3
    fed.world.network.heal()
    fed.world.run(LONG_S)
    assert came(fed, "c-eu-1-1") == ["jobs.1"]
    assert nothing_kept(fed)


def test_a_restarted_node_that_is_asked_again_takes_a_groups_message_once(fed):
    subscribe(fed, "c-eu-1-1", "jobs.#", "workers")
    fed.world.network.block("r-us", "r-eu")
    fed.world.network.block("r-us", "l-us-1")
    publish(fed, "c-us-1-1", "jobs.1")
    fed.world.run(0.5)
    fed.world.crash("r-us")
    fed.world.start("r-us")
    fed.world.run(3)
    fed.world.network.heal()
    until(fed, lambda: came(fed, "c-eu-1-1"), LONG_S)
    fed.world.run(LONG_S)
    assert came(fed, "c-eu-1-1") == ["jobs.1"]
    assert nothing_kept(fed)


def test_after_a_restart_a_message_also_finds_subscribers_where_it_came_from(fed):
    tokens = []
    fed.world.command("c-us-2-1", lambda core: tokens.append(core.messages.subscribe("orders.#", "")))
    fed.world.run(0.5)
    fed.world.network.block("l-us-1", "l-us-2")
    publish(fed, "c-us-1-1", "orders.1")
    fed.world.run(2.5)
    assert {node for node, count in kept(fed).items() if count} == {"l-us-1"}
    fed.world.crash("l-us-1")
    fed.world.command("c-us-2-1", lambda core: core.messages.unsubscribe(tokens[0]))
    fed.world.network.heal()
    fed.world.start("l-us-1")
    subscribe(fed, "c-us-1-2", "orders.#")
    until(fed, lambda: came(fed, "c-us-1-2") == ["orders.1"], LONG_S)


def test_a_lone_node_that_restarts_keeps_its_messages_until_its_program_has_subscribed(federation):
    fed = federation()
    fed.add("a", "cluster", "us", None)
    publish(fed, "a", "jobs.1")
    fed.world.run(0.5)
    fed.world.crash("a")
    fed.world.start("a")
    fed.world.run(5)
    subscribe(fed, "a", "jobs.#", "workers")
    until(fed, lambda: chosen(fed, "a") == ["jobs.1"], LONG_S)


def test_a_full_node_takes_no_more_and_those_before_it_wait(fed, monkeypatch):
    monkeypatch.setattr(kept_messages, "CUSTODY_MESSAGES_MAX", 3)
    subscribe(fed, "c-eu-1-1", "orders.#")
    fed.world.network.block("r-us", "r-eu")  # r-eu is heard, so nobody takes it for dead
    refused = 0
    for number in range(20):
        refused += is_refused(fed, "c-us-1-1", f"orders.{number}")
    assert (kept(fed)["r-us"], kept(fed)["l-us-1"], kept(fed)["c-us-1-1"], refused) == (
        2,
        2,
        3,
        13,
    )  # hubs know the pattern
    fed.world.network.heal()
    until(fed, lambda: nothing_kept(fed), 3 * LONG_S)
    assert sorted(came(fed, "c-eu-1-1")) == sorted(f"orders.{number}" for number in range(7))


def test_messages_for_the_dead_make_room_for_those_for_the_living(fed, monkeypatch):
    monkeypatch.setattr(kept_messages, "CUSTODY_MESSAGES_MAX", 3)
    subscribe(fed, "c-eu-1-1", "orders.#")
    cut_off(fed, "eu")
    fed.world.run(10)
    for number in range(5):
        publish(fed, "c-us-1-1", f"orders.{number}")
        fed.world.run(0.2)
    assert (kept(fed)["r-us"], given_up(fed, "r-us")) == (3, 2)
    fed.world.network.heal()
    until(fed, lambda: nothing_kept(fed), 3 * LONG_S)
    assert sorted(came(fed, "c-eu-1-1")) == ["orders.2", "orders.3", "orders.4"]


def test_a_full_node_has_room_again_when_those_that_its_messages_wait_for_have_died(fed, monkeypatch):
    monkeypatch.setattr(kept_messages, "CUSTODY_MESSAGES_MAX", 3)
    subscribe(fed, "c-eu-1-1", "orders.#")
    cut_off(fed, "eu")
    for number in range(3):
        publish(fed, "c-us-1-1", f"orders.{number}")
    fed.world.run(0.5)
    hub = fed.world.nodes["r-us"].core.messages.custody
    record = next(iter(hub.kept)).kept.record
    assert not hub.has_room(record), "nobody is known to be dead yet"
    fed.world.run(10)
    assert hub.has_room(record)


@pytest.mark.slow
def test_a_message_outlasts_a_long_partition_and_a_restart(fed):
    subscribe(fed, "c-eu-1-1", "orders.#")
    cut_off(fed, "eu")
    publish(fed, "c-us-1-1", "orders.1")
    fed.world.run(15)
    fed.world.crash("r-us")
    fed.world.start("r-us")
    fed.world.run(660)
    fed.world.network.heal()
    until(fed, lambda: came(fed, "c-eu-1-1"), 120)


def test_a_hub_that_restarts_with_its_clock_days_ahead_gives_up_no_message(fed):
    subscribe(fed, "c-eu-1-1", "orders.#")
    cut_off(fed, "eu")
    publish(fed, "c-us-1-1", "orders.1")
    fed.world.run(15)
    fed.world.crash("r-us")
    fed.world.jump("r-us", 2 * 86_400)
    fed.world.start("r-us")
    fed.world.network.heal()
    until(fed, lambda: "orders.1" in came(fed, "c-eu-1-1"), LONG_S)
    assert given_up(fed, "r-us") == 0


def test_a_damaged_journal_stops_the_start_and_says_what_to_do(fed):
    fed.world.crash("g")
    fed.world.nodes["g"].disk.append(CUSTODY_JOURNAL, b"\xc1", checkpoint=False)
    with pytest.raises(StorageError, match="file away: its messages are then lost"):
        fed.world.start("g")


def test_a_hub_that_forgets_whom_it_asked_forgets_the_oldest_so_no_job_runs_twice(fed, monkeypatch):
    monkeypatch.setattr(custody, "ASKED_MAX", 2)
    hub = fed.world.nodes["l-us-1"]
    subscribe(fed, "l-us-1", "jobs.#", "workers")
    pool = hub.core.state.upper_stack().pool
    for number in range(5):
        record = MessageRecord(f"m{number}", "jobs.1", b"1", "r-us")
        item = message_item(record, 0)
        deliver = Deliver(pool, item.key, item.payload, 0, (), "workers")
        for _ in range(2):  # the word that it was taken on is lost, so it comes again
            fed.world.command("l-us-1", lambda core: core.messages.custody.take_for_group(record, "r-us", deliver))  # noqa: B023
    fed.world.run(1)
    came = [occurrence.event.id for occurrence in hub.events if isinstance(occurrence.event, Published)]
    assert came == [f"m{number}" for number in range(5)]
