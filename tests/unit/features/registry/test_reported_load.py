"""Rows carry reported load at a bounded rate, wake nobody, and cost other services nothing."""

import pytest
from msgspec import msgpack
from services import Services

from mpreg_core.limits import LOAD_NAMES_MAX, LOAD_VALUE_MAX
from mpreg_node.features.requests.routing.planner import Demand
from mpreg_node.wire.directory_rows import InstanceGroup, decode_groups, down, encode_groups, outline, total


@pytest.fixture
def pay(federation):
    return Services(federation)


def report(pay, node, **load):
    pay.world.command(node, lambda core: core.registry.report_load("pay", tuple(load.items())))


def seen(pay, at):
    group = total(pay.core(at).directory.groups("pay"))
    return group.means(), dict(group.tags)


def test_a_group_without_load_has_the_short_form():
    row = [["eu", 1, 1.0, 1.0, "", "", "", 0, 0, 0, 0, "", [], False]]
    assert encode_groups([InstanceGroup("eu")]) == msgpack.encode(row)


def test_a_mean_is_over_the_healthy_instances_that_report_the_name_however_they_are_summed():
    one = InstanceGroup("eu", load=(("a", 1.0, 1), ("b", 5.0, 1)), tags=(("gpu", "1"), ("v", "1")))
    two = InstanceGroup("eu", load=(("a", 4.0, 1),), tags=(("gpu", "1"), ("v", "2")))
    parts = [total([one, two]), two, down(one, "", unhealthy=1)]
    for group in (total(parts), *outline(parts)):
        assert (group.load, group.tags) == ((("a", 3.0, 3), ("b", 5.0, 1)), (("gpu", "1"),))


def test_a_sum_at_the_bounds_can_be_decoded():
    parts = [InstanceGroup("eu", load=((f"n{n}", 1.0, 1), ("z", float(LOAD_VALUE_MAX), 7 + n))) for n in range(99)]
    (group,) = decode_groups(encode_groups([total(parts)]))
    assert (len(group.load), group.load[0][0]) == (LOAD_NAMES_MAX, "z")


@pytest.mark.slow
def test_all_hubs_get_the_last_report_with_one_change_a_second_and_no_observer_hears_of_it(pay):
    pay.place("c-1", "c-2", tags={"gpu": "a"})
    live, hubs, values = pay.core("c-1").directory.instances.load_of, ("l-us-1", "g", "l-eu-1"), set()

    def noise():
        nodes = map(pay.world.nodes.get, (*hubs, "c-1", "c-3"))
        return [(it.core.directory.changes, str(it.events).count("ClusterChanged")) for it in nodes]

    before = noise()
    for number in range(101):
        report(pay, "c-1", queue=float(number))
        report(pay, "c-2", queue=3.0 * number)
        assert live("pay", ".") == {"queue": number}
        pay.world.run(0.04)
        values.add(seen(pay, "r-us")[0].get("queue"))
    pay.world.run(4)
    assert 3 <= len(values) <= 6
    assert [seen(pay, hub) for hub in hubs] == [({"queue": 200}, {"gpu": "a"})] * 3
    assert noise() == before


@pytest.mark.slow
def test_the_load_and_the_tags_of_an_application_travel_only_for_a_balancer_that_may_read_them(pay):
    (name,) = pay.place("l-eu-1", tags={"price": "3", "long": "x" * 200})
    directory = pay.core("l-eu-1").directory
    for follows, expected in ((False, ({"load": 0.5}, {"price": "3"})), (True, ({}, {}))):
        directory.instances.follows_shares = lambda service, follows=follows: follows
        pay.world.command("l-eu-1", lambda core: core.directory.on_balancer(None))
        pay.world.run(2)
        pay.report(name, load=0.5)
        pay.world.run(3)
        assert (seen(pay, "l-us-1"), directory.instances.load_of("pay", name)) == (expected, {"load": 0.5})


@pytest.mark.slow
def test_the_candidates_of_a_balancer_have_the_load_and_the_tags(pay):
    pay.place("l-eu-2")
    pay.place("c-1", tags={"gpu": "a"})
    report(pay, "c-1", queue=2.0)
    pay.world.run(5)
    for at in ("c-1", "l-us-1", "l-us-2", "g", "l-eu-1"):
        plan = pay.core(at).requests.locator.planner.plan("pay", Demand("all", "us"))
        candidate = plan.picks[0].view
        assert (candidate.load, candidate.tags) == ({"queue": 2}, {"gpu": "a"}), at
