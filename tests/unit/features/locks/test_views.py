"""Operators see who has the locks and who waits for them, in the order of the line."""

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_node.crdt.keys import full_key
from mpreg_node.crdt.registers import Decision, Lease
from mpreg_node.crdt.value import encode_value
from mpreg_node.features.locks.views import LockSeen, Waiting, seen, waiting_of


def held(key, who, since=1.0, given_s=5.0, index=7):
    lease = Lease("hub", 0, expires_ms=round(given_s * 1000) + 9_000, ttl_ms=9_000)
    return full_key("federation", "", key), Decision(index, "p", encode_value({"holder": who, "since": since}), lease)


def lock(name, kind, holder, *waiting, since=5.0, token=7):
    found = [Waiting(who, at) for who, at in waiting]
    return LockSeen(name, kind, "federation", "global", holder, since, token, found)


@pytest.mark.parametrize(
    ("keys", "lines", "shown"),
    [
        ([held("mpreg.locks/a/b", "one")], {}, [lock("a/b", "lock", "one")]),
        (
            [held("mpreg.leaders/cron", "one")],
            {"mpreg.leaders/cron": [("two", 2.0), ("three", 1.5)]},
            [lock("cron", "leader", "one", ("two", 2.0), ("three", 1.5))],
        ),
        (
            [held("mpreg.semaphores/db/0", "one"), held("mpreg.semaphores/db/1", "two"),
             held("mpreg.semaphores/db/line", "three", 3.0)],
            {"mpreg.semaphores/db/line": [("four", 4.0)], "mpreg.semaphores/db/0": [("three", 3.0)]},
            [lock("db", "semaphore", who, ("three", 3.0), ("four", 4.0)) for who in ("one", "two")],
        ),
        (
            [held("mpreg.barriers/x/gate", "?"), held("mpreg.barriers/x/1f", "one", 1.0)],
            {},
            [lock("x", "barrier", "", ("one", 1.0), since=1.0, token=0)],
        ),
        ([held("a-key-of-a-user", "one"), held("mpreg.regions/eu", "one")], {}, []),
    ],
    ids=["a lock", "a leader", "a semaphore", "a barrier", "other keys"],
)  # fmt: skip
def test_each_kind_is_shown_with_its_holders_and_its_line(keys, lines, shown):
    waiting = {key: [Waiting(*each) for each in line] for key, line in lines.items()}
    assert list(seen(full_key("federation", "", ""), dict(keys), waiting)) == shown


@pytest.mark.parametrize("since", ["x", [1], None, {}, -1, 10**400, 1e300])
def test_a_value_that_no_client_of_ours_writes_hides_no_lock(since):
    keys = dict([held("mpreg.locks/a", ["x"], since, given_s=0), held("mpreg.locks/b", "one")])
    shown = [(each.name, each.holder) for each in seen(full_key("federation", "", ""), keys, {})]
    assert shown == [("a", "['x']"), ("b", "one")]
    assert waiting_of({"holder": "x", "since": since}) == Waiting("x", 0.0)


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_every_node_sees_the_line_that_one_hub_keeps(node):
    async def wait(client):
        async with client.lock("reports"):
            pass

    top = node("g", "global", "us")
    async with top as g, (below := node("r", "regional", "us", top)) as r:
        await until(r.ready)
        last = node("c", "local", "us", below)
        async with last as c, Client(port_of(top), name="one") as one, Client(port_of(below), name="two") as two:
            await until(c.ready)
            async with anyio.create_task_group() as tasks, one.lock("reports"):
                tasks.start_soon(wait, two)
                for each in (g, r, c):
                    found = []
                    while not (found and found[0].waiting):
                        await anyio.sleep(0.01)
                        found = await each.feature("locks").all()
                    assert [(lock.holder, [who.program for who in lock.waiting]) for lock in found] == [
                        ("one", ["two"])
                    ]
                    assert found[0].since >= found[0].waiting[0].since - 60
