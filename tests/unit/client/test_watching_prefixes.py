"""A watch of a prefix shows each key that begins so, then every change of one, removals too, whatever fails."""

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.keys.prefix_watch import PrefixWatch
from mpreg_client.wire.services import WatchAnswer
from mpreg_core.api.state import StateChange, StateEntry
from mpreg_core.errors import InvalidInputError
from mpreg_node.api import rpc as answering

pytestmark = pytest.mark.anyio


async def seen(watch, count=1):
    with anyio.fail_after(10):
        return [(change.key, change.value) for change in [await anext(watch) for _ in range(count)]]


@pytest.mark.slow
@pytest.mark.parametrize("who", ["client", "node"])
async def test_a_prefix_shows_its_keys_and_then_every_change_in_order(node, who):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        put = running.state.put
        for key in ("a/2", "a/1", "b"):
            await put(key, 0, scope="pool")
        watch = (client if who == "client" else running).state.watch_prefix("a/", int, scope="pool")
        assert await seen(watch, 2) == [("a/1", 0), ("a/2", 0)]
        await put("a/3", 1, scope="pool")
        await put("b", 1, scope="pool")
        await running.state.delete("a/1", scope="pool")
        await put("a/2", 2, scope="pool")
        assert await seen(watch, 3) == [("a/3", 1), ("a/1", None), ("a/2", 2)]
        assert watch.gaps == 0
        async with anyio.create_task_group() as tasks:

            async def put_soon():
                await until(lambda: running.keys.watchers._below)
                await put("b", 2, scope="pool")
                await put("a/1", 3, scope="region", consistency="eventual")
                await put("a/1", 4, scope="pool")

            tasks.start_soon(put_soon)
            assert await seen(watch) == [("a/1", 4)]
        assert not running.keys.watchers._below


@pytest.mark.slow
async def test_an_empty_prefix_has_all_keys_and_many_keys_come_in_parts(node, monkeypatch):
    monkeypatch.setattr(answering, "ANSWER_BYTES_MAX", 1)
    async with node("hub", "local", "us") as hub:
        watch = hub.state.watch_prefix("", scope="pool")
        for number in range(5):
            await hub.state.put(f"k{number}", number, scope="pool")
        first = await seen(watch, 2)
        await hub.state.put("k0", 9, scope="pool")  # its part is over
        await hub.state.put("k4", 9, scope="pool")  # its part is still to come
        assert first + await seen(watch, 4) == [("k0", 0), ("k1", 1), ("k2", 2), ("k3", 3), ("k4", 9), ("k0", 9)]
        await hub.state.put("k5", 5, scope="pool")
        assert await seen(watch) == [("k5", 5)]


@pytest.mark.slow
async def test_a_watch_of_a_prefix_goes_on_at_another_hub_and_misses_no_removal(node):
    first, second = node("first", "local", "us"), node("second", "local", "us")
    async with second as other, first as running:
        for key in ("a/1", "a/2", "a/3"):
            await running.state.put(key, 1, scope="region", consistency="eventual")
        await other.state.put("a/4", 4, scope="region", consistency="eventual")
        async with Client(port_of(first)) as client:
            client._selector._addresses.append(("127.0.0.1", second.endpoints["routing"].port))
            watch = client.state.watch_prefix("a/", int, scope="region")
            assert await seen(watch, 3) == [("a/1", 1), ("a/2", 1), ("a/3", 1)]
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(running.drain)
                assert await seen(watch, 4) == [("a/4", 4), ("a/1", None), ("a/2", None), ("a/3", None)]
                assert watch.gaps == 1


@pytest.mark.slow
async def test_a_reader_that_is_too_slow_sees_how_the_keys_are_in_the_end(node, monkeypatch):
    monkeypatch.setattr("mpreg_core.limits.STATE_HISTORY_MAX", 2)
    async with node("hub", "local", "us") as hub:
        for key in ("a/1", "a/2", "a/3"):
            await hub.state.put(key, 1, scope="pool")
        watch = hub.state.watch_prefix("a/", int, scope="pool")
        assert await seen(watch, 3) == [("a/1", 1), ("a/2", 1), ("a/3", 1)]
        await hub.state.delete("a/2", scope="pool")
        for value in range(2, 9):
            await hub.state.put("a/1", value, scope="pool")
        assert await seen(watch, 2) == [("a/1", 8), ("a/2", None)]
        assert watch.gaps == 1


def change(key, revision, version=""):
    entry = StateEntry(key, version, version, revision, "last_write_wins", "pool") if version else None
    return StateChange(revision, key, "pool", entry)


async def test_another_hub_that_answers_in_the_middle_is_asked_for_all_keys_again():
    script = iter([
        WatchAnswer("a", 5, changes=[change("k1", 1, "v1")]),
        WatchAnswer("b", 90, changes=[change("k2", 80, "v2")]),
        WatchAnswer("b", 91, changes=[change("k1", 70, "v1"), change("k2", 80, "v2")]),
        WatchAnswer("b", 95),
        WatchAnswer("b", 93, is_next=True, changes=[change("k1", 92, "v3"), change("k3", 93)]),
        WatchAnswer("b", 94, is_news=False),
        WatchAnswer("b", 96, is_next=True, changes=[change("k1", 96)]),
    ])  # fmt: skip
    asked = []

    async def look(call):
        asked.append((call.life, call.revision, call.after))
        return next(script)

    watch = PrefixWatch(look, "k", str, "pool")
    assert await seen(watch, 4) == [("k1", "v1"), ("k2", "v2"), ("k1", "v3"), ("k1", None)]
    assert asked == [
        ("", 0, ""), ("a", 5, "k1"), ("a", 0, ""), ("b", 91, "k2"), ("b", 91, ""), ("b", 93, ""), ("b", 94, ""),
    ]  # fmt: skip


@pytest.mark.slow
async def test_a_value_of_another_type_is_told_with_its_key_and_the_same_watch_goes_on(node):
    async with node("hub", "local", "us") as hub:
        for key, value in (("a/1", "many"), ("a/2", 2)):
            await hub.state.put(key, value, scope="pool")
        changes = hub.state.watch_prefix("a/", int, scope="pool")
        with pytest.raises(InvalidInputError, match="expected a value of type int, got 'many'") as wrong:
            async for _ in changes:
                pass
        assert wrong.value.where == "a/1"
        assert await seen(changes) == [("a/2", 2)]
