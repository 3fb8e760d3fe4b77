"""A message that is to arrive at least once is published for somebody, or its publisher hears that nobody is there."""

import pytest
from fleets import formed

from mpreg_core.contracts.events import Published
from mpreg_core.errors import NoReceiversError
from mpreg_core.limits import UNCLAIMED_MESSAGES_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.features.messages import spool as kept
from mpreg_node.features.messages.messages import WAIT_NS
from mpreg_node.features.messages.unclaimed import Taken

pytestmark = pytest.mark.slow

WAIT_S = WAIT_NS / NS_PER_S


@pytest.fixture
def fed(federation):
    return formed(federation, hubs=2, clusters=2)


def subscribe(fed, node, pattern, queue=""):
    fed.world.command(node, lambda core: core.messages.subscribe(pattern, queue))


def publish(fed, node, topic="jobs.1", **more):
    """Gives a list that is filled with what the publisher is told."""
    told = []
    fed.world.command(node, lambda core: core.messages.publish_to_receivers(topic, b"1", told.append, **more))
    return told


def came(fed, node):
    return [o.event.topic for o in fed.world.nodes[node].events if isinstance(o.event, Published)]


def test_nobody_is_an_error_after_a_moment_and_the_message_is_nowhere(fed):
    told = publish(fed, "l-us-1")
    fed.world.run(WAIT_S - 0.1)
    assert told == []
    fed.world.run(0.2)
    (error,) = told
    assert isinstance(error, NoReceiversError)
    assert (error.where, error.retryable, error.definite) == ("l-us-1", True, True)
    assert str(error) == "l-us-1: no subscriber of 'jobs.1' is known here; the message was not published"
    subscribe(fed, "l-us-1", "jobs.*")
    fed.world.run(20)
    assert came(fed, "l-us-1") == []
    assert len(fed.world.nodes["l-us-1"].core.messages.custody) == 0


def test_a_message_is_held_no_longer_than_its_publisher_waits(fed):
    waits_s = (30, 1, 0.5, -1)
    told = [publish(fed, "l-us-1", wait_ns=round(wait_s * NS_PER_S)) for wait_s in waits_s]
    seen = []
    for _ in range(3):
        fed.world.run(0.7)
        seen.append([len(each) for each in told])
    assert seen == [[0, 0, 1, 1], [0, 1, 1, 1], [1, 1, 1, 1]]


@pytest.mark.parametrize("at", ["l-us-1", "c-us-1-1", "c-eu-2-1"])
@pytest.mark.parametrize("queue", ["", "workers"])
def test_a_worker_that_comes_back_in_time_gets_the_message(fed, at, queue):
    told = publish(fed, "l-us-1")
    fed.world.run(WAIT_S / 2)
    subscribe(fed, at, "jobs.*", queue)
    fed.world.run(1)
    assert [type(each) for each in told] == [Taken]
    assert told[0].receivers == 1
    assert came(fed, at).count("jobs.1") == 1 + (queue != "" and at == "l-us-1")  # as news, and as the group's own


def test_subscribers_here_nodes_elsewhere_and_queue_groups_are_counted(fed):
    for node, pattern, queue in (
        ("l-us-1", "jobs.*", ""),
        ("l-us-1", "#", ""),
        ("l-us-1", "bills.#", ""),
        ("c-us-1-1", "jobs.1", ""),
        ("c-us-1-1", "jobs.#", ""),  # the same node
        ("c-eu-1-1", "jobs.#", ""),  # both behind the hub above
        ("c-eu-2-1", "jobs.#", ""),
        ("c-us-1-2", "jobs.#", "workers"),
        ("c-eu-1-2", "jobs.#", "workers"),
        ("c-eu-1-2", "jobs.#", "auditors"),
    ):
        subscribe(fed, node, pattern, queue)
    fed.world.run(1)
    told = publish(fed, "l-us-1")
    fed.world.run(0.1)
    assert [each.receivers for each in told] == [2 + 2 + 2]


def test_who_allows_it_hears_that_it_is_nobody_at_once(fed):
    told = publish(fed, "l-us-1", allow_no_receivers=True)
    fed.world.run(0.1)
    assert [each.receivers for each in told] == [0]


def test_so_many_are_held_and_no_more(fed):
    held = [publish(fed, "l-us-1", f"jobs.{number}") for number in range(UNCLAIMED_MESSAGES_MAX)]
    one_more = publish(fed, "l-us-1", "jobs.more")
    assert [type(each) for each in one_more] == [NoReceiversError]
    assert not any(held)
    subscribe(fed, "l-us-1", "jobs.7")
    fed.world.run(WAIT_S + 0.1)
    assert [type(each) for told in held for each in told].count(Taken) == 1
    assert len(held[7]) == 1
    assert isinstance(held[7][0], Taken)


def test_if_the_node_is_full_when_somebody_comes_the_publisher_hears_it(fed, monkeypatch):
    told = publish(fed, "l-us-1")
    monkeypatch.setattr(kept, "CUSTODY_MESSAGES_MAX", 0)
    subscribe(fed, "l-us-1", "jobs.*")
    fed.world.run(WAIT_S + 0.1)
    assert [each.code for each in told] == ["overloaded"]
    assert came(fed, "l-us-1") == []


def test_a_full_node_refuses_a_message_although_nobody_waits_for_it(fed, monkeypatch):
    monkeypatch.setattr(kept, "CUSTODY_MESSAGES_MAX", 0)
    told = publish(fed, "l-us-1", allow_no_receivers=True)
    fed.world.run(WAIT_S + 0.1)
    assert [each.code for each in told] == ["overloaded"]


@pytest.mark.parametrize("node", ["l-us-2", "c-us-2-1"])
def test_a_subscriber_of_a_nodes_earlier_life_is_nobody(fed, node):
    subscribe(fed, node, "jobs.*")
    fed.world.run(1)
    fed.world.crash(node)
    fed.world.run(0.5)
    fed.world.start(node)
    assert fed.world.run_until(fed.complete, 30) < 30
    fed.world.run(5)
    told = publish(fed, "l-us-1")
    fed.world.run(WAIT_S + 1)
    assert [type(each) for each in told] == [NoReceiversError]
    pools = fed.world.nodes["l-us-1"].core.state.lowest_first()
    assert not any(stack.items.get(f"i/{node}") for stack in pools), "who comes later would hear of it"
