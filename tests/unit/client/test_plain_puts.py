"""A hub executes a client's plain put in the step that reads it. The client cannot tell that from a handler's work."""

import errno
import threading
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client
from mpreg_client.wire.services import PUT
from mpreg_core import MpregError, NotFoundError, UnavailableError
from mpreg_node.storage import group_commit

pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"])]
consistencies = pytest.mark.parametrize("consistency", ["eventual", "linearizable"])


@asynccontextmanager
async def connected(hub):
    """Yield the node, a client, and the services whose handlers have run."""
    async with hub as node, Client(port_of(hub)) as client:
        handled, served = [], hub.driver.handlers._by_name[PUT][0]
        handler = served.handler
        served.handler = lambda request: (handled.append(request.payload["key"]), handler(request))[1]
        yield node, client, handled


async def outcome_of(call):
    try:
        entry = await call
    except MpregError as error:
        return type(error), error.message, error.definite
    return entry if type(entry) is int else (entry.key, entry.value, entry.policy, entry.scope, bool(entry.expires))


@pytest.mark.slow
async def test_random_puts_end_as_they_do_at_the_handler(node):
    choices = {
        "scope": ("federation", "federation", "pool", "region"),
        "policy": (None, None, None, "counter", "set", "first_write_wins", "consensus", "nothing"),
        "consistency": ("eventual", "eventual", "linearizable"),
        "ttl": (None, None, None, 60, -1),
        "if_absent": (False, False, False, True),
    }
    found, handled_counts = [], []
    for is_in_step in (True, False):
        rng, hub, outcomes = Random(1), node("g", "global", "us"), []
        async with connected(hub) as (_, client, handled):
            if not is_in_step:
                hub.driver.core.itself.requests.dispatcher.intercepted.clear()
            for number in range(300):
                key = rng.choice((f"a{number // 8}", f"b{number // 8}", "", "mpreg.lead", "mpreg.policy/x"))
                value, how = (
                    rng.choice((1, "v", {"add": [1]}, None)),
                    {it: rng.choice(of) for it, of in choices.items()},
                )
                outcome = await outcome_of(client.state.put(key, value, **how))
                outcomes.append(outcome[::2] if how["if_absent"] else outcome)  # that message has a version
        found.append(outcomes)
        handled_counts.append(len(handled))
    assert found[0] == found[1]
    assert handled_counts[0] < handled_counts[1] - 100


@pytest.mark.slow
@consistencies
async def test_many_more_puts_than_the_engine_takes_at_once_succeed_without_a_handler(node, consistency):
    async with connected(node("g", "global", "us", durable=True)) as (g, client, handled):
        async with anyio.create_task_group() as tasks:
            for number in range(300):
                tasks.start_soon(partial(client.state.put, f"k{number}", number, consistency=consistency, timeout=60))
        assert (len(await g.state.scan("k")), handled) == (300, [])


@pytest.mark.slow_except_first
@consistencies
async def test_a_put_does_not_overtake_a_delete_that_was_sent_before_it(node, consistency):
    async with connected(node("g", "global", "us")) as (g, client, _):
        await client.state.put("k", "before", consistency=consistency)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(client.state.delete, "k", consistency=consistency))
            tasks.start_soon(partial(client.state.put, "k", "after", consistency=consistency))
        assert (await g.state.get("k")).value == "after"


@pytest.mark.slow
@consistencies
async def test_no_put_is_acknowledged_before_it_is_synced(node, monkeypatch, consistency):
    async with connected(hub := node("g", "global", "us", durable=True)) as (_, client, handled):
        await client.state.put("k", 0, consistency=consistency)
        goes_on = threading.Event()
        monkeypatch.setattr(hub.driver.journal, "_write", lambda journal, records: goes_on.wait(20))
        with pytest.raises(MpregError, match=r"not synced to disk in time|outcome of the write is unknown") as late:
            await client.state.put("k", 1, consistency=consistency, timeout=0.05)
        goes_on.set()
        assert (late.value.definite, handled) == (False, [])


@pytest.mark.slow
async def test_puts_are_refused_while_the_disk_is_full_and_taken_again_afterwards(node, monkeypatch):
    def full(journal, records):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(group_commit, "RETRY_S", 0.01)
    async with connected(hub := node("g", "global", "us", durable=True)) as (g, client, handled):
        with monkeypatch.context() as patch:
            patch.setattr(hub.driver.journal, "_write", full)
            await outcome_of(client.state.put("first", 1, timeout=0.01, consistency="eventual"))
            await until(lambda: hub.driver.journal.failure)
            with pytest.raises(UnavailableError, match="the disk is not writable: No space left") as refused:
                await client.state.put("refused", 1, consistency="eventual")
        await until(lambda: not hub.driver.journal.failure)
        await client.state.put("taken", 1, consistency="eventual")
        assert (refused.value.definite, handled) == (True, [])
        with pytest.raises(NotFoundError):
            await g.state.get("refused")
