"""What is remembered: the newest things that fit, and each for its time."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_node.features.shared.bounded_cache import BoundedCache

pytestmark = pytest.mark.slow

COUNT, BYTES = 5, 40


def newest_that_fit(added):
    """The slow, obvious way: as many of the newest as both limits allow. Each is (until_ns, id, size)."""
    count = 0
    while count < min(len(added), COUNT) and sum(size for *_, size in added[-count - 1 :]) <= BYTES:
        count += 1
    return added[len(added) - count :]


things = st.tuples(st.integers(0, 3), st.integers(0, 9), st.sampled_from([0, 1, 2, 30]), st.integers(1, 9))


@settings(max_examples=50)
@given(st.lists(things, max_size=30))
def test_the_newest_things_are_remembered_until_their_time_is_up(steps):
    memory, added, now_ns = BoundedCache(COUNT, BYTES), [], 0
    for waits_ns, id, size, keep_ns in steps:
        now_ns += waits_ns
        memory.keep(now_ns, str(id), id, now_ns + keep_ns, size)
        added = newest_that_fit([*(each for each in added if each[1] != id), (now_ns + keep_ns, id, size)])
        expected = [id for until_ns, id, _ in added if until_ns > now_ns]
        assert memory.things(now_ns) == expected
        assert len(memory) <= COUNT
    now_ns += 10
    memory.keep(now_ns, "last", "last", now_ns + 1, 1)
    assert (len(memory), memory._bytes) == (1, 1), "what is too old takes no room"
    assert (memory.get(now_ns, "last"), memory.get(now_ns + 1, "last")) == ("last", None)
    memory.expire(now_ns + 1)
    assert (len(memory), memory._bytes) == (0, 0)
