"""Bound queues in two regions, while hubs are down, cut off or restored, and while a queue is full."""

from functools import partial

import pytest
from swarm.restore import back_up, restore

from mpreg_core import OverloadedError
from mpreg_node.features.messages import spool, store_and_forward

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def layout():
    return "planet:2"


@pytest.fixture(params=["quorum", "raft"])
def engine(request):
    return request.param


def bind(host, scope, pattern="orders.#", verb="bind", queue="billing"):
    host.federation.call(host, lambda node: getattr(node.queue(queue, scope=scope), verb)(pattern))


def publish(host, payload, topic="orders.paid"):
    host.federation.call(host, lambda node: node.publish(topic, payload, at_least_once=True, allow_no_receivers=True))


def take(host, scope, count, queue="billing"):
    """Return the payloads of all jobs, once there have been so many."""
    got = []

    async def work(node):
        async for job in node.queue(queue, scope=scope).work(until_empty=True):
            got.append(job.payload)
            await job.ack()
        return len(got) >= count

    host.federation.wait(lambda: host.federation.call(host, work), 120, 1)
    return sorted(got)


def stalled(host):
    return " ".join(it.what for it in host.look(lambda node: node.findings()) if it.kind == "binding_stalled")


def spooled(host):
    return len(host.api._driver.core.itself.messages.custody)


def start(*hosts):
    for host in hosts:
        host.start()
    assert hosts[0].federation.wait(lambda: all(host.is_running for host in hosts), 60, 0.01)


def test_each_queue_of_a_name_gets_the_messages_of_all_nodes_once(federation):
    _, _, us_1, _, eu_1 = federation.hubs
    federation.leaves = [leaf := federation.node("leaf", "cluster", eu_1.region, eu_1)]
    start(leaf)
    federation.world.run(20)
    queues = [(us_1, "region"), (leaf, "region"), (us_1, "pool"), (leaf, "pool"), (leaf, "federation")]
    for count, (host, scope) in enumerate(queues, 1):
        bind(host, scope)
        assert {len(hub.api._driver.core.itself.messages.fanout.bound.by_key) for hub in federation.hubs} == {count}
    for host in federation.hosts:
        publish(host, host.name)
    for host, scope in queues:
        assert take(host, scope, 6) == sorted(it.name for it in federation.hosts)
    for host, scope in queues[1:]:
        bind(host, scope, verb="unbind")
    publish(leaf, "last")
    assert federation.wait(lambda: not any(map(spooled, federation.hosts)), 60)
    assert [take(*each, 0) for each in queues] == [["last"], [], [], [], []]


def test_messages_wait_for_a_region_that_has_left_also_at_a_hub_that_restarts_alone(federation):
    *others, eu_1 = federation.hubs
    bind(us_1 := others[2], "region")
    eu_1.kill()
    for hub in reversed(others):
        hub.stop()
        assert federation.wait(lambda hub=hub: not hub.is_alive, 60)
    for number in range(2):
        eu_1.kill()
        start(eu_1)
        publish(eu_1, number)
    federation.world.run(60)
    assert "2 for 'billing' of regional:us-east (it is full or unreachable)" in stalled(eu_1)
    start(*others)
    assert take(us_1, "region", 2) == [0, 1]
    assert federation.wait(lambda: not stalled(eu_1), 60)


@pytest.mark.parametrize("settings", [{"plugins.options.queues.max_jobs": 5}])
@pytest.mark.parametrize("remedy", ["worker", "unbind"])
def test_a_full_queue_is_reported_and_then_refuses_only_its_own_topics(federation, monkeypatch, remedy):
    monkeypatch.setattr(spool, "CUSTODY_MESSAGES_MAX", 16)
    top, accepted = federation.hubs[0], []
    bind(top, "federation")
    bind(top, "federation", "news", queue="press")
    federation.world.run(10)

    def fill(host):
        for _ in range(99):
            publish(host, len(accepted))
            accepted.append(len(accepted))
            federation.world.run(1)

    for host in (top, federation.hubs[-1]):
        with pytest.raises(OverloadedError, match=r"'orders\.paid', because .* a queue that is bound to it"):
            fill(host)
        publish(host, 0, "news")
        assert take(top, "federation", 1, "press") == [0]
    assert federation.wait(lambda: "the queue billing is full" in stalled(top), 60)
    if remedy == "unbind":
        bind(top, "federation", verb="unbind")
        del accepted[5:]
    assert take(top, "federation", len(accepted)) == accepted
    assert federation.wait(lambda: not any(map(spooled, federation.hubs)) and not stalled(top), 60)


@pytest.mark.parametrize("settings", [{"plugins.options.queues.max_jobs": 1}])
@pytest.mark.parametrize("who", ["hub of the pool", "hub elsewhere", "leaf"])
def test_a_node_that_leaves_hands_over_what_waits_for_a_full_queue(federation, who, monkeypatch):
    monkeypatch.setattr(store_and_forward, "HAND_OVER_BATCH", 1)
    monkeypatch.setattr(store_and_forward, "HAND_OVER_NS", 7 * 10**9)  # longer than the node would stay anyway
    top, us, us_1, *_ = federation.hubs
    federation.leaves = [leaf := federation.node("leaf", "cluster", us_1.region, us_1)]
    start(leaf)
    bind(us, "region")
    federation.world.run(20)
    leaving = {"hub of the pool": us_1, "hub elsewhere": top, "leaf": leaf}[who]
    for number in range(3):
        publish(leaving, number)
        federation.world.run(3)
    leaving.stop()
    assert federation.wait(lambda: not leaving.is_alive, 60)
    assert federation.wait(lambda: any(stalled(it) for it in federation.hubs if it.is_alive), 60, 1)
    assert take(us, "region", 3) == [0, 1, 2]


def test_a_bind_outlasts_a_hub_that_freezes_and_that_hub_learns_of_it(federation):
    _, _, us_1, _, eu_1 = federation.hubs
    eu_1.process.pause()
    bind(us_1, "region")
    eu_1.process.resume()
    publish(eu_1, 1)
    assert take(us_1, "region", 1) == [1]


@pytest.mark.parametrize("layout", ["region:2"])
def test_the_backup_of_a_region_brings_its_bindings_back_to_all_nodes(federation, tmp_path):
    top, hub, *_ = federation.hubs
    bind(hub, "region")
    back_up(hub, tmp_path / "backup")
    for each in federation.hubs:
        each.kill()
        each.wipe()
    start(*federation.hubs)
    federation.world.run(20)
    assert not restore(hub, tmp_path / "backup")
    assert federation.wait(partial(top.look, lambda node: node.state.list("mpreg.bindings/")[0]), 30)
    publish(top, 1)
    assert take(hub, "region", 1) == [1]


@pytest.mark.parametrize("layout", ["hubs:1"])
def test_a_hub_knows_its_bindings_as_soon_as_it_has_restarted(federation):
    bind(hub := federation.hubs[0], "federation")
    federation.world.run(1)
    hub.kill()
    start(hub)
    federation.call(hub, lambda node: node.publish("orders.paid", 1))
    assert take(hub, "federation", 1) == [1]
