"""Failover policies by themselves: which regions are tried, in which order and shares, and what is no policy."""

from collections import Counter
from random import Random

import pytest

from mpreg_core.api.messages import Json
from mpreg_core.errors import InvalidInputError
from mpreg_node.features.registry.policies import (
    FAILOVER,
    check_policy,
)

KEY = "mpreg.failover/pay"


def draws(seed):
    rng = Random(seed)
    return lambda region: rng.random()


@pytest.mark.slow
def test_the_order_names_each_living_region_once_group_by_group() -> None:
    policy = FAILOVER.read({"groups": [{"local": 1, "us": 1}, {"us": 1, "eu": 2, "ap": 1}]}, KEY)
    for seed in range(50):
        assert policy.order({"us", "eu", "sa"}, "us", draws(seed)) == ["us", "eu"]


@pytest.mark.slow
def test_regions_of_a_group_are_first_in_proportion_to_their_weights() -> None:
    policy = FAILOVER.read({"groups": [{"us": 8, "eu": 1, "local": 1}]}, KEY)
    orders = [tuple(policy.order({"us", "eu", "ap"}, "ap", draws(seed))) for seed in range(3_000)]
    assert all(sorted(order) == ["ap", "eu", "us"] for order in orders)
    first = Counter(order[0] for order in orders)
    assert first["us"] / 3_000 == pytest.approx(0.8, abs=0.03)
    assert first["ap"] / 3_000 == pytest.approx(0.1, abs=0.03)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "told"),
    [
        ([], "Expected `object`"),
        ({"groups": []}, "length >= 1 - at `$.groups`"),
        ({"groups": [{}]}, "length >= 1 - at `$.groups[0]`"),
        ({"groups": [{"us": 0}]}, "Expected `float` > 0.0 - at `$.groups[0][...]`"),
        ({"groups": [{"us": "1"}]}, "Expected `float`, got `str`"),
        ({"groups": [{"u s": 1}]}, "matching regex"),
        ({"groups": [{"us": 1}], "else": 1}, "unknown field `else`"),
    ],
)
def test_a_bad_policy_is_refused_with_the_form_and_the_place(value: Json, told: str) -> None:
    with pytest.raises(InvalidInputError, match="expected a failover policy") as refused:
        check_policy(KEY, value, "federation")
    assert told in str(refused.value)
    assert refused.value.where == KEY
    check_policy("another/key", value, "pool")


def test_a_policy_is_for_the_whole_federation() -> None:
    check_policy(KEY, {"groups": [{"us": 1}]}, "federation")
    with pytest.raises(InvalidInputError, match="expected scope federation for a failover policy, got pool"):
        check_policy(KEY, {"groups": [{"us": 1}]}, "pool")
