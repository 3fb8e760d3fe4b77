"""A mistyped service gets one suggestion, of a name that its caller may know."""

import pytest
from services import Services

from mpreg_core import Principal
from mpreg_core.units import ns
from mpreg_node.features.requests.lifecycle import suggestions

PLAIN = "no known instance of 'pey'"
HINTED = f"{PLAIN}, did you mean 'pay'?"


@pytest.fixture
def pay(federation):
    made = Services(federation)
    made.place("l-eu-1")
    return made


def message(pay, at, service="pey", **how):
    outcomes = []
    pay.world.command(at, lambda core: core.requests.ask(outcomes.append, service, b"1", ns(5), **how))
    pay.world.run_until(lambda: outcomes, 5)
    return outcomes[0].reply.message


def test_every_tier_suggests_a_service_of_another_region_to_those_who_may_list_it(pay):
    for at in ("g", "r-us", "l-us-1", "c-1"):
        assert message(pay, at) == message(pay, at, identity=Principal("ada", ("operator",))) == HINTED
        assert message(pay, at, identity=Principal("bob", ("blog",))) == PLAIN
        assert message(pay, at, "shipping") == "no known instance of 'shipping'"


@pytest.mark.slow
def test_a_flood_of_wrong_names_causes_few_searches(pay, monkeypatch):
    monkeypatch.setattr(suggestions, "NS_PER_NAME", ns(3))
    assert [message(pay, "g") for _ in range(3)] == [HINTED, PLAIN, PLAIN]
    pay.world.run(3)
    assert message(pay, "g") == HINTED
