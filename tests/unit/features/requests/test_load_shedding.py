"""How long a request may still wait in a queue."""

from types import SimpleNamespace

import pytest

from mpreg_core.units import NS_PER_MS as MS
from mpreg_node.features.requests.capacity.load_shedding import LoadShedding, Throughput
from mpreg_node.features.requests.capacity.waiters import Wait, Waiter

RATE = Throughput(slots=1, taken=1, samples=20, gap_ns=100 * MS, spread_ns=50 * MS)


@pytest.mark.parametrize(("lasted_ms", "slack_ms"), [(1_000, 900), (1_001, 700)])
def test_a_request_gets_a_margin_for_dear_calls_once_the_queue_has_outlasted_its_timeout(lasted_ms, slack_ms):
    shedding = LoadShedding(state := SimpleNamespace(now_ns=5_000 * MS))
    shedding.review(RATE, 0)
    state.now_ns += lasted_ms * MS
    shedding.review(RATE, 3)
    waiter = Waiter(Wait([None]), ("hub", "caller"), "kind", state.now_ns, state.now_ns + 1_000 * MS, None, None)
    assert shedding.slack_ns(waiter, RATE) == slack_ms * MS
