"""The pure decision, against the model."""

from random import Random

import pytest
from grant_model import EVERYTHING, allows, draw_name, draw_pattern, draw_roles, matches, topics_of

from mpreg_node.access.authorization import BUILT_IN, RULES, Authorization
from mpreg_node.access.grants import Grants


def authorization(roles):
    return Authorization({name: Grants(role) for name, role in roles.items()}, BUILT_IN.aliases)


@pytest.mark.slow
@pytest.mark.parametrize("action", RULES)
def test_the_decision_agrees_with_the_model(action):
    outcomes = []
    for seed in range(100):
        rng = Random(seed)
        roles = draw_roles(rng)
        rules = authorization(roles)
        for _ in range(20):
            held, name = rng.sample(sorted(roles), rng.randint(1, 2)), draw_name(rng, action)
            outcomes.append(any(allows(roles[each], action, name) for each in held))
            assert rules.decide([*held, "unknown"], action, name).is_allowed == outcomes[-1], (seed, held, name)
    assert min(outcomes.count(True), outcomes.count(False)) > 200


@pytest.mark.slow
def test_a_narrowed_subscription_has_exactly_the_granted_topics():
    for seed in range(300):
        rng = Random(seed)
        grants, pattern = [draw_pattern(rng) for _ in range(3)], draw_pattern(rng)
        parts = authorization({"team": {"subscribe": grants}}).topics(["team"], pattern)
        for topic in topics_of("#", [pattern, *grants]):
            is_due = matches(pattern, topic) and any(matches(grant, topic) for grant in grants)
            assert any(matches(part, topic) for part in parts) == is_due, (seed, topic)


@pytest.mark.parametrize(
    ("action", "name"),
    [("call", "mpreg.state"), ("serve", "mpreg.put"), ("serve", "body-parts.0f"), ("write", "mpreg.strategies"),
     ("read", "mpreg.lead"), ("count", "mpreg.locks/a")],
)  # fmt: skip
def test_no_grant_covers_what_is_internal(action, name):
    assert not authorization({"all": EVERYTHING}).decide(["all"], action, name).is_allowed


def test_the_digest_ignores_order_and_nothing_else():
    digest = authorization({"a": {"call": ["x", "y"]}, "b": {}}).digest
    assert authorization({"b": {}, "a": {"call": ["y", "x", "x"]}}).digest == digest
    assert authorization({"a": {"serve": ["x", "y"]}, "b": {}}).digest != digest
