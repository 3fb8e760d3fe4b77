"""Tags select instances in any region, and a split sends a share of all requests to a tag."""

import pytest
from services import Services

from mpreg_client.wire.selectors import selector_of
from mpreg_core import InvalidInputError
from mpreg_core.limits import SELECTED_TAGS_MAX
from mpreg_node.features.registry import dimensions, directory
from mpreg_node.features.registry.policies import check_policy
from mpreg_node.features.requests.lifecycle.frames import FlowKey

V1, V2, V3 = ({"version": it} for it in "123")


@pytest.fixture
def pay(federation):
    return Services(federation)


def tagged(tags):
    return {"selector": selector_of(tags, None, None)}


def rows(pay):
    cores = (node.core for node in pay.world.nodes.values())
    tables = ((it, each) for it in cores for stack in it.state.lowest_first() for each in it.directory.tables(stack))
    return {(it.state.id, member.id, key): row for it, (member, table) in tables for key, row in table.items()}


@pytest.mark.slow
def test_the_first_request_with_tags_finds_its_instance_anywhere(pay):
    pay.place("l-us-1", "l-eu-1", "c-1", tags=V1)
    for number, (caller, holder) in enumerate(
        [("c-1", "l-eu-1"), ("l-ap-1", "c-2"), ("g", "r-ap"), ("l-eu-1", "g"), ("r-us", "l-us-1"), ("c-3", "c-3")]
    ):
        tags = {f"tag-{number}": "x", **V2}
        (name,) = pay.place(holder, tags=tags)
        assert pay.stream(caller, 0.05, **tagged(tags)) == {name: 1}
        assert pay.outcomes == {"ok": 5}


@pytest.mark.slow
def test_tagged_requests_are_balanced_in_the_nearest_locality_and_take_shortcuts(pay):
    pay.place("l-us-1", "l-eu-1", "l-eu-2", tags=V1)
    names = pay.place("l-eu-1", "l-eu-1", "l-eu-2", tags=V2)
    assert pay.stream("l-us-1", 3, rate=50, **tagged(V2)) == pytest.approx(dict.fromkeys(names, 1 / 3), abs=0.04)
    replies = pay.start("l-us-1", 0.1, **tagged(V2))
    pay.world.run(0.5)
    assert {len(it.path) for it in replies} == {2}
    (near,) = pay.place("l-us-2", tags=V2)
    assert pay.stream("l-us-1", 0.1, **tagged(V2)) == {near: 1}


@pytest.mark.slow
def test_retries_hedges_and_the_surplus_keep_to_the_tags(pay):
    pay.place("l-us-1", "l-us-2", tags=V1)
    slow, failing = pay.place("l-us-2", "l-us-3", tags=V2, concurrency=1)
    pay.takes(slow, 0.2)
    pay.codes[failing] = "handler_failed"
    assert pay.stream("l-us-1", 1, idempotent=True, hedge_ns=10**7, **tagged(V2)).keys() == {slow, failing}


@pytest.mark.slow
def test_tags_that_no_instance_has_fail_at_once_and_name_those_that_exist(pay):
    pay.place("l-us-1", tags=V1)
    pay.place("l-eu-1")
    pay.start("l-us-1", 1, rate=20)
    replies = pay.start("l-us-1", 0.05, timeout_s=5, **tagged(V2))
    pay.world.run(0.8)
    message = "no instance of 'pay' has version='2'; its instances have no version; version='1'"
    assert [(it.code, it.message) for it in replies] == [("no_route", message)] * 5


@pytest.mark.slow
def test_the_handler_of_a_node_has_the_tags_of_the_node(pay):
    pay.fed.add("c-5", "cluster", "eu", "l-eu-1", tags={"gpu": "yes"})
    pay.world.run(2)
    pay.world.nodes["c-5"].handlers = pay.world.nodes["c-1"].handlers
    pay.place("c-1", "c-5")
    assert pay.stream("c-1", 0.05, **tagged({"gpu": "yes"})) == {"c-5": 1}


def test_the_directory_has_only_the_tags_in_use_and_only_for_a_while(pay, monkeypatch):
    pay.place("l-eu-1", "l-us-2", tags={f"unused-{it}": "x" * 100 for it in range(100)} | V2)
    pay.stream("l-us-1", 0.05)
    before = rows(pay)
    assert {key[0] for _, _, key in before} == set("si#")
    pay.stream("l-us-1", 0.05, **tagged(V2))
    assert b"version" in b"".join(rows(pay).values())
    assert b"unused" not in b"".join(rows(pay).values())
    monkeypatch.setattr(dimensions, "LEASE_NS", 0)
    pay.world.command("l-us-1", lambda core: core.directory.clean())
    pay.world.run(1)
    assert rows(pay) == before


@pytest.mark.slow
def test_many_names_of_tags_take_bounded_room(pay):
    (name,) = pay.place("l-eu-1", tags=V2)
    for number in range(2 * SELECTED_TAGS_MAX):
        pay.start("r-us", 0.01, timeout_s=0.05, **tagged({f"tag-{number}": ""}))
    pay.world.run(0.5)
    assert len(pay.core("r-us").directory.dimensions.leased["pay"]) == SELECTED_TAGS_MAX
    assert pay.stream("r-us", 0.05, **tagged(V2)) == {name: 1}


@pytest.mark.slow
def test_without_room_for_breakdowns_a_request_searches_hub_by_hub(pay, monkeypatch):
    monkeypatch.setattr(directory, "BREAKDOWN_BYTES_MAX", 1)
    pay.place("l-us-2", "l-eu-1", tags=V1)
    (name,) = pay.place("l-eu-2", tags=V2)
    assert pay.stream("l-us-1", 0.05, timeout_s=5, **tagged(V2)) == {name: 1}
    assert pay.core("l-eu-2").state.counters["mpreg_limit_exceeded_total", (("limit", "BREAKDOWN_BYTES_MAX"),)]


@pytest.mark.slow
def test_a_node_refuses_tags_that_its_record_cannot_carry(pay):
    tags = tuple((f"{it:0128}", "x" * 128) for it in range(16))
    for number in range(7):
        pay.core("c-1").registry.serve(f"service-{number}", tags=tags)
    with pytest.raises(InvalidInputError, match="use a hub for more"):
        pay.core("c-1").registry.serve("one-more", tags=tags)


@pytest.mark.slow
def test_a_split_has_its_share_from_every_caller_and_over_shortcuts(pay):
    pay.place("l-us-1", "l-eu-1", "c-1", tags=V1)
    (canary,) = pay.place("l-eu-1", tags=V2)
    pay.split((V2, 10))
    for caller in ("c-1", "c-2", "g", "l-eu-1"):
        assert pay.stream(caller, 1)[canary] == pytest.approx(0.1, abs=0.021), caller
    assert pay.stream("l-ap-1", 3)[canary] == pytest.approx(0.1, abs=0.01)
    assert pay.stream("l-us-1", 0.1, **tagged(V2)) == {canary: 1}
    pay.split((V2, 0))
    assert canary not in pay.stream("l-eu-1", 0.5)
    pay.split((V2, 100))
    assert pay.stream("c-1", 0.2) == {canary: 1}
    pay.split()
    assert pay.stream("l-eu-1", 0.5)[canary] == pytest.approx(0.5, abs=0.05)


@pytest.mark.slow
def test_the_routes_of_a_service_are_those_of_its_largest_share(pay):
    pay.place("l-us-2", tags=V2)
    pay.place("l-us-3", tags=V1)
    pay.split((V2, 10))
    routes = pay.core("l-us-1").requests.dispatcher.routes(FlowKey("pay"))
    assert [it.key for it, _ in routes if it.is_known] == ["l-us-3"]


@pytest.mark.slow
def test_a_split_applies_among_the_instances_with_other_tags(pay):
    pay.place("l-us-1", tags=V2)
    (old,), (new,) = (pay.place("l-us-2", tags={**it, "gpu": ""}) for it in (V1, V2))
    pay.split((V2, 20))
    assert pay.stream("l-us-1", 1, **tagged({"gpu": ""})) == pytest.approx({old: 0.8, new: 0.2}, abs=0.021)


@pytest.mark.slow
@pytest.mark.parametrize("stable_at", ["l-eu-1", "c-1"])
def test_the_largest_share_stands_in_for_one_without_a_healthy_instance(pay, stable_at):
    (stable,), (canary,) = pay.place(stable_at, tags=V1), pay.place("l-us-2", tags=V2)
    pay.place("l-us-1", tags=V3)
    pay.split((V2, 30), (V3, 0), ({"version": "4"}, 10))
    pay.report(canary, status="degraded")
    for caller in ("c-1", "l-ap-1"):
        assert pay.stream(caller, 0.3) == {stable: 1}
        assert pay.outcomes == {"ok": 30}


@pytest.mark.slow
@pytest.mark.parametrize("hub", ["l-us-2", "l-us-3", "l-eu-1"])
def test_a_failing_canary_is_ejected_and_returns(pay, hub):
    pay.place("l-us-2", tags=V1)
    (canary,) = pay.place(hub, tags=V2)
    pay.split((V2, 30))
    pay.codes[canary] = "handler_failed"
    assert pay.stream("l-us-1", 4, rate=50, idempotent=True)[canary] < 0.1
    assert pay.outcomes == {"ok": 200}
    del pay.codes[canary]
    pay.stream("l-us-1", 6, rate=10)
    assert pay.stream("l-us-1", 1)[canary] == pytest.approx(0.3, abs=0.03)


@pytest.mark.slow
def test_the_surplus_of_one_share_spares_the_others(pay):
    (stable,) = pay.place("l-us-2", tags=V1, concurrency=1)
    pay.place("l-us-1", "l-us-2", "l-eu-1", tags=V2)
    pay.takes(stable, 0.1)
    pay.split((V2, 0))
    assert pay.stream("l-us-1", 1) == {stable: 1}
    assert pay.outcomes["overloaded"]


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("split", "words"),
    [
        ([{"tags": V1, "percent": 60}, {"tags": V2, "percent": 60}], "add up to 120 percent"),
        ([{"tags": V1, "percent": 1}] * 2, "the same tags"),
        ([{"tags": {"version": 2}, "percent": 5}], "Expected `str`, got `int`"),
        ([{"tags": {}, "percent": 5}], "length >= 1"),
        ([{"tags": V1, "percent": -1}], ">= 0"),
        ([{"tags": V1, "weight": 5}], "unknown field `weight`"),
        ([{"tags": {str(it): "" for it in range(17)}, "percent": 5}], "more than 16 tags"),
        ({"version=2": 5}, '"percent": <0 to 100>'),
    ],
)
def test_an_invalid_split_is_refused(split, words):
    with pytest.raises(InvalidInputError, match=words):
        check_policy("mpreg.policy/pay", {"split": split}, "federation")


@pytest.mark.slow
def test_a_split_gives_no_share_to_a_request_with_a_target(pay):
    pay.place("c-1", tags=V1), pay.place("c-2", tags=V2)
    pay.split((V1, 100))
    splits = pay.core("l-us-1").requests.locator.splits
    assert splits.assign(FlowKey("pay")).selection is not None
    assert splits.assign(FlowKey("pay", node="c-2")).selection is None
    assert pay.stream("l-us-1", 0.05, node="c-2") == {"c-2": 1}


@pytest.mark.slow
def test_the_tags_of_a_split_leave_the_directory_with_it(pay):
    pay.place("l-eu-1", tags=V1), pay.place("l-eu-1", tags=V2)
    before = rows(pay)
    pay.split((V1, 90), (V2, 10))
    assert rows(pay) != before
    pay.put("mpreg.policy/pay", {})
    assert rows(pay) == before
