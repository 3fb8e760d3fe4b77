"""Messages for those who listen: which topics match a pattern, and what a slow listener loses."""

import anyio
import pytest

from mpreg_client.messages.feeds import Feed
from mpreg_core.limits import EVENT_QUEUE_MAX
from mpreg_core.names import is_pattern, matches


@pytest.mark.anyio
async def test_a_slow_listener_loses_the_oldest_and_the_count_says_so():
    feed: Feed[int] = Feed()
    for number in range(EVENT_QUEUE_MAX + 5):
        feed.put(number)
    assert feed.dropped == 5
    assert await anext(feed) == 5


@pytest.mark.anyio
async def test_readers_that_gave_up_leave_nothing_behind_and_the_others_get_each_value_once():
    feed: Feed[int] = Feed()
    got = []

    async def read():
        got.append(await anext(feed))

    with anyio.fail_after(5):
        async with anyio.create_task_group() as tasks:
            for _ in range(2):
                tasks.start_soon(read)
            for _ in range(10):
                with anyio.move_on_after(0):
                    await anext(feed)
            await anyio.wait_all_tasks_blocked()
            assert len(feed._waiting) == 2
            for number in range(2):
                feed.put(number)
                await anyio.wait_all_tasks_blocked()
    assert got == [0, 1]


@pytest.mark.parametrize(
    ("pattern", "topic", "expected"),
    [
        ("orders.eu", "orders.eu", True),
        ("orders.eu", "orders.us", False),
        ("user.*.login", "user.7.login", True),
        ("user.*.login", "user.7.8.login", False),
        ("orders.#", "orders.eu.created", True),
        ("orders.#", "orders", True),
        ("orders.#", "order", False),
        ("#", "anything.at.all", True),
        ("*", "one", True),
        ("*", "one.two", False),
    ],
)
def test_patterns_match_words_between_dots(pattern, topic, expected):
    assert matches(pattern, topic) is expected


@pytest.mark.parametrize("pattern", ["#", "*", "a", "a.b", "*.a.#", "a.*.b", "a>b.ü-1_2"])
def test_what_can_match_is_a_pattern(pattern):
    assert is_pattern(pattern)


@pytest.mark.parametrize(
    "pattern", ["", "a.", ".a", "a..b", "a*", "a.b*", "a.**", "a.#.b", "#.a", "a#", "a.>", ">", "a b"]
)
def test_what_can_never_match_is_no_pattern(pattern):
    assert not is_pattern(pattern)
