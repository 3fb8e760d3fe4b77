"""A queue's refusal reaches a far caller before its deadline, so the caller knows that no handler began."""

from collections import Counter
from itertools import permutations

import pytest
from fleets import with_defaults
from services import Services

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("at", "round_trip_ms"), [("r-us", 150), ("c-1", 150), ("l-us-2", 600)])
def test_a_request_that_waits_in_vain_in_another_region_is_overloaded(at, round_trip_ms):
    pay = Services(with_defaults)
    regions = {name: node.settings.region for name, node in pay.world.nodes.items()}
    pay.world.network.use_round_trips(regions, dict.fromkeys(permutations(("us", "eu", "ap"), 2), round_trip_ms))
    pay.takes(*pay.place("l-eu-1", concurrency=1), 30)
    pay.world.run(20)
    pay.start("l-eu-1", 1, rate=1, timeout_s=60)
    replies = pay.start(at, 3, rate=2, timeout_s=2)
    pay.world.run(6)
    assert Counter((it.code, it.delivered) for it in replies) == {("overloaded", False): 6}
    assert len(pay.calls) <= 1
