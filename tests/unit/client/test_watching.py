"""A watch shows the value of a key now and after every change, and goes on whatever fails."""

from functools import partial

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.keys.watch import Watch
from mpreg_client.wire.services import WatchAnswer, WatchCall
from mpreg_core.api.state import StateEntry
from mpreg_core.errors import ConflictError, InvalidInputError, OverloadedError, UnavailableError
from mpreg_node.api.state import watches as watching

pytestmark = pytest.mark.anyio


async def seen(watch, count=1):
    with anyio.fail_after(10):
        return [await anext(watch) for _ in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("who", ["client", "node"])
async def test_a_watch_shows_the_value_and_then_every_change_in_order(node, who):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        state = client.state if who == "client" else running.state
        await running.state.put("load", 1, scope="pool")
        watch = state.watch("load", int, scope="pool")
        assert await seen(watch) == [1]
        for value in (2, 3, 4):
            await running.state.put("load", value, scope="pool")
            await running.state.put("loads", value, scope="pool")
        assert (await seen(watch, 3), watch.gaps) == ([2, 3, 4], 0)
        assert watch.entry == await running.state.get("load", scope="pool")
        async with anyio.create_task_group() as tasks:

            async def put_soon():
                while not running.keys.watchers._waiting:
                    await anyio.sleep(0.001)
                await running.state.put("load", 5, scope="pool")

            tasks.start_soon(put_soon)
            assert await seen(watch) == [5]
        assert not running.keys.watchers._waiting


@pytest.mark.slow
async def test_the_more_watch_a_key_the_longer_each_rests_after_a_change(node, monkeypatch):
    """Else many watchers of a key that changes often could keep a node busy."""
    rests = []
    monkeypatch.setattr(watching, "CROWD_MIN", 2)
    monkeypatch.setattr(watching, "rest_s", lambda others: rests.append(others) or 0.0)
    async with node("hub", "local", "us") as hub, anyio.create_task_group() as tasks:
        await hub.state.put("k", 1, scope="pool")
        first = await hub.state.look(WatchCall("k", "pool"))
        for _ in range(5):
            tasks.start_soon(hub.state.look, WatchCall("k", "pool", first.life, first.revision, 10))
        await until(lambda: len(hub.keys.watchers._waiting.get(("pool", "k"), ())) == 5)
        await hub.state.look(WatchCall("other", "pool", first.life, first.revision))
        assert rests == [2, 3, 4]
        await hub.state.put("k", 2, scope="pool")


@pytest.mark.slow
async def test_a_removal_is_seen_as_the_default_and_not_at_all_without_one(node):
    async with node("hub", "local", "us") as hub:
        plain, filled = hub.state.watch("k", scope="pool"), hub.state.watch("k", int, default=0, scope="pool")
        assert await seen(filled) == [0]
        await hub.state.put("k", 1, scope="pool")
        await hub.state.delete("k", scope="pool")
        await hub.state.put("k", 2, scope="pool")
        assert await seen(filled, 3) == [1, 0, 2]
        assert await seen(plain) == [2]


@pytest.mark.slow
async def test_a_value_of_another_type_is_told_with_the_key(node):
    async with node("hub", "local", "us") as hub:
        await hub.state.put("k", "many", scope="pool")
        with pytest.raises(InvalidInputError, match="expected a value of type int, got 'many'") as wrong:
            await anext(hub.state.watch("k", int, scope="pool"))
        assert wrong.value.where == "k"


@pytest.mark.slow
async def test_a_watch_goes_on_at_another_hub_and_misses_no_last_value(node):
    first, second = node("first", "local", "us"), node("second", "local", "us")
    async with second as other, first as running:
        await other.state.put("k", 2, scope="region", consistency="eventual")
        await running.state.put("k", 1, scope="region", consistency="eventual")
        async with Client(port_of(first)) as client:
            client._selector._addresses.append(("127.0.0.1", second.endpoints["routing"].port))
            watch = client.state.watch("k", int, scope="region")
            assert await seen(watch) == [1]
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(running.drain)
                assert (await seen(watch), watch.gaps) == ([2], 1)


@pytest.mark.slow
async def test_a_slow_reader_misses_changes_and_is_told_so(node, monkeypatch):
    monkeypatch.setattr("mpreg_core.limits.STATE_HISTORY_MAX", 2)
    async with node("hub", "local", "us") as hub:
        await hub.state.put("k", 0, scope="pool")
        watch = hub.state.watch("k", int, scope="pool")
        assert await seen(watch) == [0]
        for value in range(1, 9):
            await hub.state.put("k", value, scope="pool")
        assert (await seen(watch), watch.gaps) == ([8], 1)


def entry(version, value=0):
    return StateEntry("k", value, version, 1, "last_write_wins", "pool")


async def test_what_a_hub_says_again_is_shown_once_and_a_failure_that_stays_is_told():
    script = iter([
        UnavailableError("no hub"),
        WatchAnswer("a/1", 5, entry("v1", 1)),
        WatchAnswer("a/1", 6, is_news=False),
        OverloadedError("full"),
        WatchAnswer("b/1", 2, entry("v1", 1)),
        WatchAnswer("b/1", 3, entry("v1", 1), is_next=True),
        WatchAnswer("c/1", 9, entry("v2", 2)),
        ConflictError("it stays"),
    ])  # fmt: skip
    asked = []

    async def look(call):
        asked.append((call.life, call.revision))
        answer = next(script)
        if isinstance(answer, Exception):
            raise answer
        return answer

    watch = Watch(look, "k", int)
    assert await seen(watch, 3) == [1, 1, 2]
    assert watch.gaps == 1
    with pytest.raises(ConflictError):
        await anext(watch)
    assert asked == [("", 0)] * 2 + [("a/1", 5), ("a/1", 6), ("a/1", 6), ("b/1", 2), ("b/1", 3), ("c/1", 9)]


@pytest.mark.slow
async def test_whoever_waits_for_news_holds_up_no_hub_and_counts_as_no_slow_request(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client, client.events() as events:
        done = ("mpreg_requests_total", (("outcome", "ok"),))
        before = running.counters().get(done, 0)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anext, client.state.watch("k", scope="pool"))
            tasks.start_soon(anext, events)
            await until(lambda: running.keys.watchers._waiting)
            begun = anyio.current_time()
            await running.drain()
            await until(lambda: not running._driver.under_way, 5)
            assert anyio.current_time() - begun < 3
            tasks.cancel_scope.cancel()
        assert running.counters().get(done, 0) == before


@pytest.mark.slow
async def test_watches_leave_room_for_other_requests(node, monkeypatch):
    monkeypatch.setattr("mpreg_node.features.requests.lifecycle.admission.WATCHES_WAITING_MAX", 1)
    hub, call = node("hub", "local", "us"), {"key": "k", "scope": "pool"}
    async with hub as running, Client(port_of(hub)) as client, anyio.create_task_group() as tasks:
        now = (await client.request("mpreg.watch", call)).payload
        call |= {"life": now["life"], "revision": now["revision"], "wait": 30}
        waiting = partial(client.request, "mpreg.watch", call, timeout=40)
        tasks.start_soon(waiting)
        await until(lambda: running.keys.watchers._waiting)
        with pytest.raises(
            OverloadedError, match=r"1 blocking queries from .* are open here, which is the limit per host"
        ) as full:
            await waiting()
        assert full.value.definite
        assert (await client.request("mpreg.echo", 1)).payload == 1
        tasks.cancel_scope.cancel()
