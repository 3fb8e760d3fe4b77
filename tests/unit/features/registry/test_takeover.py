"""A registration outlives its hub, goes home again, and is neither doubled nor revived nor lost on the way."""

import dataclasses
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from services import Services

from mpreg_core.api.clusters import Cluster
from mpreg_node.features.registry.reach import is_reachable

HOME = "l-us-1"


@pytest.fixture
def pay(federation):
    return Services(federation)


def holders(pay, name="app-0"):
    return [node.id for node in pay.world.nodes.values() if node.alive and name in node.core.registrations.held_keys()]


def lose(pay, hub=HOME, name="app-0"):
    """Kill a hub. Gives the one that takes over."""
    pay.world.crash(hub)
    assert pay.world.run_until(lambda: holders(pay, name), 10) < 5
    pay.world.run(4)
    (successor,) = holders(pay, name)
    return successor


@pytest.mark.slow
@pytest.mark.parametrize(
    ("hub", "successors"),
    [(HOME, {"l-us-2", "l-us-3"}), ("r-us", {"l-us-1", "l-us-2", "l-us-3"}), ("g", {"r-us"})],
)
def test_one_other_hub_of_the_region_takes_over_checks_and_requests(pay, hub, successors):
    pay.place(hub, check="tcp://app:80", check_interval=1.0, tags={"version": "2"}, capacity=7, concurrency=50)
    before = pay.core(hub).registrations.get("app-0")
    successor = lose(pay, hub)
    assert successor in successors
    assert pay.core(successor).registrations.get("app-0") == replace(before, hub=successor, home=hub)
    assert pay.fed.request("l-eu-1", "pay").reply.where == successor
    pay.world.nodes[successor].checks["app-0"] = "refused"
    pay.world.run(3)
    assert pay.core(successor).registrations.get("app-0").status == "unhealthy"


@pytest.mark.slow
def test_a_guest_from_another_region_is_the_last_resort(pay):
    (guest,) = pay.place("g")
    for node in pay.fed.ids:
        if "-us" in node or node.startswith("c-"):
            pay.world.crash(node)
    successor = lose(pay, "g")
    assert pay.stream(successor, 1, rate=10) == {guest: 1.0}
    (own,) = pay.place(successor)
    assert pay.stream(successor, 1, rate=10) == {own: 1.0}
    pay.world.command(successor, lambda core: core.registrations.register(core.registrations.get(guest)))
    assert [it.status for it in pay.core(successor).directory.instances.of("pay")] == ["healthy", "healthy"]


@pytest.mark.slow
def test_the_registrations_of_a_full_hub_are_spread_over_full_siblings(pay):
    names = pay.place(*[HOME] * 30)
    for hub in ("l-us-2", "l-us-3"):
        state = pay.core(hub).state
        state.settings = dataclasses.replace(state.settings, capacity=1)
        pay.place(hub)
    lose(pay)
    found = [hub for name in names for hub in holders(pay, name)]
    assert len(found) == 30
    assert min(found.count("l-us-2"), found.count("l-us-3")) > 5


@pytest.mark.slow
@pytest.mark.parametrize("away_s", [0.1, 20])
@pytest.mark.parametrize("has_disk", [True, False])
def test_a_registration_is_at_home_again_after_a_restart(pay, has_disk, away_s):
    pay.place(HOME)
    pay.world.crash(HOME)
    pay.world.run(away_s)
    (pay.world.start if has_disk else pay.world.replace)(HOME)
    pay.world.run(10)
    assert holders(pay) == [HOME]
    assert pay.core(HOME).registrations.get("app-0").home == ""


@pytest.mark.slow
def test_a_registration_outlives_one_hub_after_the_other(pay):
    pay.place(HOME)
    assert lose(pay, lose(pay, lose(pay))) == "r-us"
    assert pay.core("r-us").registrations.get("app-0").home == HOME


@pytest.mark.slow
def test_the_next_hub_takes_over_if_the_first_cannot(pay):
    state = pay.core(HOME).state
    state.settings = dataclasses.replace(state.settings, check_commands=True)
    pay.place(HOME, check="command:/bin/true")
    pay.world.crash(HOME)
    pay.world.run(10)
    assert holders(pay) == [], "no other hub runs commands"
    regional = pay.core("r-us")
    assert regional.takeover.unclaimed(regional.state.own_pool(), HOME) == ["app-0"]
    pay.world.start(HOME)
    pay.world.run(10)
    assert regional.takeover.unclaimed(regional.state.own_pool(), HOME) == []


@pytest.mark.slow
@pytest.mark.parametrize("hub", [HOME, "r-us"])
def test_nobody_misses_what_was_taken_over_and_then_deregistered(pay, hub):
    pay.place(hub)
    pay.world.command(lose(pay, hub), lambda core: core.registrations.deregister("app-0"))
    pay.world.run(3)
    assert [node.id for node in pay.world.nodes.values() if node.alive and node.core.directory.groups("pay")] == []


@pytest.mark.slow
def test_what_was_deregistered_while_its_hub_was_away_stays_so(pay):
    pay.place(HOME)
    pay.world.command(lose(pay), lambda core: core.registrations.deregister("app-0"))
    pay.world.run(60)
    pay.world.start(HOME)
    pay.world.run(40)
    assert holders(pay) == []
    assert not any(node.core.registrations.tombstones for node in pay.world.nodes.values())


@pytest.mark.slow
@pytest.mark.parametrize("at", ["l-us-2", "l-us-3"])
def test_what_was_registered_anew_while_its_hub_was_away_replaces_the_old(pay, at):
    pay.place(HOME)
    lose(pay)
    pay.place(at, id="app-0", endpoints=("http://app-0",), capacity=9)
    assert holders(pay) == [at]
    pay.world.start(HOME)
    pay.world.run(10)
    assert holders(pay) == [at]
    pay.place(HOME, id="app-0", endpoints=("http://app-0",))
    pay.world.run(10)
    assert HOME in holders(pay), "a tombstone is only for what is older"


@pytest.mark.slow
def test_what_has_expired_at_the_successor_is_not_taken_over_again(pay):
    pay.place(HOME, ttl=8.0)
    lose(pay)
    pay.world.run(10)
    pay.world.replace(HOME)
    for _ in range(10):
        pay.world.run(1)
        assert holders(pay) == []


@pytest.mark.slow
def test_a_hub_that_was_cut_off_does_no_harm_to_the_registrations_of_others(pay):
    beating, removed, plain = pay.place(HOME, ttl=5.0) + pay.place(HOME, HOME)
    pay.world.network.partition(["l-us-2"])
    for second in range(20):
        pay.world.command(HOME, lambda core: core.registrations.heartbeat(beating))
        pay.world.run(1)
        if second == 10:
            assert holders(pay, removed) == [HOME, "l-us-2"]
            pay.world.command(HOME, lambda core: core.registrations.deregister(removed))
    pay.world.network.heal()
    for _ in range(20):
        pay.world.command(HOME, lambda core: core.registrations.heartbeat(beating))
        pay.world.run(1)
    assert [holders(pay, name) for name in (beating, removed, plain)] == [[HOME], [], [HOME]]


@pytest.mark.slow
def test_heartbeats_that_only_reached_the_successor_keep_a_registration(pay):
    pay.place(HOME, ttl=8.0)
    pay.world.network.partition([HOME])
    pay.world.run_until(lambda: len(holders(pay)) == 2, 7)
    successor = holders(pay)[1]
    for _ in range(15):
        pay.world.command(successor, lambda core: core.registrations.heartbeat("app-0"))
        pay.world.run(1)
    assert holders(pay) == [successor]
    pay.world.network.heal()
    assert pay.world.run_until(lambda: holders(pay) == [HOME], 7) < 7


@pytest.mark.slow
def test_a_hub_that_only_moves_to_another_regional_hub_keeps_its_registrations(pay):
    pay.place(HOME)
    pay.world.crash("r-us")
    for _ in range(150):
        pay.world.run(0.1)
        assert holders(pay) == [HOME]


@pytest.mark.parametrize(
    ("address", "holder", "other", "expected"),
    [
        ({"endpoints": ("http://10.0.0.7/",)}, "10.0.0.1", "10.0.0.2", True),
        ({"endpoints": ("http://127.0.0.1:9000/",)}, "10.0.0.1", "10.0.0.2", False),
        ({"endpoints": ("http://LOCALHOST/",)}, "10.0.0.1", "10.0.0.2", False),
        ({"check": "tcp://[::1]:80"}, "10.0.0.1", "10.0.0.2", False),
        ({"endpoints": ("http://0.0.0.0/",)}, "10.0.0.1", "10.0.0.2", False),
        ({"endpoints": ("http://127.0.0.1/",)}, "10.0.0.1", "10.0.0.1", True),
        ({"endpoints": ("http://127.0.0.1/",)}, "127.0.0.2", "127.0.0.3", True),
    ],
)
def test_a_loopback_address_stays_on_its_machine(address, holder, other, expected):
    app = Cluster(id="app", services=("pay",), **address)
    assert is_reachable(app, hub_at(holder), hub_at(other), network_is_encrypted=False) is expected


@pytest.mark.parametrize(
    ("address", "is_encrypted", "expected"),
    [
        ({"endpoints": ("http://10.0.0.7/",)}, False, False),
        ({"endpoints": ("https://app.example/",), "check": "grpc://10.0.0.7:1"}, False, False),
        ({"endpoints": ("https://app.example/",)}, False, True),
        ({"endpoints": ("http://10.0.0.7/",)}, True, True),
    ],
)
def test_no_plain_request_goes_to_another_region(address, is_encrypted, expected):
    app, hubs = Cluster(id="app", services=("pay",), **address), (hub_at("10.0.0.1"), hub_at("10.9.0.1", "us"))
    assert is_reachable(app, *hubs, network_is_encrypted=is_encrypted) is expected


def hub_at(host, region="eu"):
    return SimpleNamespace(address=SimpleNamespace(host=host), region=region)


@pytest.mark.slow
def test_no_hub_on_another_machine_takes_over_a_loopback_address(pay):
    pay.place(HOME, endpoints=("http://127.0.0.1:9000/",))
    pay.world.crash(HOME)
    pay.world.run(10)
    assert holders(pay) == []
