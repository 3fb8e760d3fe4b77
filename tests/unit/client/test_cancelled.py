"""Each operation of a client is cancelled at each of its waits, in each way. Nothing stays held."""

import inspect
from contextlib import nullcontext, suppress

import anyio
import pytest
from cancelling import by_a_scope, by_its_task, each_run
from real_nodes import port_of, until

from mpreg_client import Client, Cluster, RequestTimeoutError, reply_body, request_body, serving_body
from mpreg_client import federation as recipes
from mpreg_client.keys.hub_keys import HubKeys

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.parametrize(
        ("anyio_backend", "cancelled", "is_late"),
        [
            ("asyncio", by_a_scope, False),
            ("asyncio", by_its_task, False),
            ("asyncio", by_its_task, True),
            ("trio", by_a_scope, False),
        ],
        ids=["scope", "Task.cancel", "Task.cancel after the answer", "trio"],
    ),
]

LONG_S = 600.0
"""No time to live ends during a test, so only the client can free something."""


async def echo(request):
    return request.payload


async def locks(client, other):
    async with client.lock("l", ttl=LONG_S), client.lead("l", ttl=LONG_S):
        await anyio.lowlevel.checkpoint()


async def semaphore(client, other):
    async with client.semaphore("s", 2, ttl=LONG_S):
        await anyio.lowlevel.checkpoint()


async def barrier(client, other):
    await client.barrier("alone", 1).wait()
    with suppress(RequestTimeoutError):
        await client.barrier("b", 2).wait(timeout=0.05)


async def jobs(client, other):
    queue = client.queue("q")
    await queue.put(1, 2, 3, 4)
    async with queue.work(ahead=4, within=LONG_S) as got:
        await (await anext(got)).ack()
        job = await anext(got)
        try:
            await job.extend()
        finally:
            await job.nak()


async def subscriptions(client, other):
    async with client.subscribe("t") as plain, client.subscribe("t", queue="group") as shared:
        await client.publish("t", 1, at_least_once=True)
        await anext(plain)
        await anext(shared)


class Pair:
    async def first(self):
        pass

    second = first


async def interface(client, other):
    await client.serve_all(Pair, Pair())
    try:
        await client.stub(Pair).first()
    finally:
        await client.stop_serving_all(Pair)


async def services(client, other):
    await client.serve("echo", echo)
    try:
        await client.report_load("echo", {"queue": 1})
        await client.request("echo", 1)
    finally:
        await client.stop_serving("echo")


async def registrations(client, other):
    await client.register(Cluster(id="shop", services=("shop",), endpoints=("http://127.0.0.1:1/",)))
    try:
        await client.heartbeat("shop")
        await client.maintenance("shop", "work")
    finally:
        await client.deregister("shop")


async def keys(client, other):
    entry = await client.state.put("k", 1, ttl=LONG_S, consistency="linearizable")
    await client.state.renew("k", entry.index)
    await client.state.get("k")
    await client.state.list("k")
    await anext(client.state.watch("k"))
    await anext(client.state.watch_prefix("k"))
    await client.state.delete("k", consistency="linearizable")
    await client.counter("c").add()
    await client.propose("p", 1)


async def looks(client, other):
    await client.members()
    await client.discover("body")
    await client.catalog()
    await client.services()
    async with client.events(), client.watch_services() as changes:
        await anext(changes)


async def two_parts():
    yield b"a"
    yield b"b"


async def read_all(request, body):
    async for _ in body:
        pass
    return two_parts() if request.payload else None


async def bodies(client, other):
    await request_body(client, "body", [b"a", b"b"])
    async with reply_body(client, "body", True) as parts:
        await anext(parts)


async def served_bodies(client, other):
    async with serving_body(client, "echo", read_all):
        await anyio.lowlevel.checkpoint()


async def streams(client, other):
    async def rows(request):
        while True:
            yield bytes(100_000)

    other.add_middleware(nullcontext)
    async with other as server:
        await server.serve("rows", rows)
        async with client.stream("rows", None) as items:
            for _ in range(3):
                await anext(items)


async def whole_life(client, other):
    """The client closes with jobs that its loop got ahead."""
    async with other as closing, closing.lock("l", ttl=LONG_S):
        await closing.queue("q").put(1, 2, 3)
        got = closing.queue("q").work(ahead=3, within=LONG_S)
        await (await anext(got)).ack()


PROGRAMS = [
    locks,
    semaphore,
    barrier,
    jobs,
    subscriptions,
    services,
    interface,
    registrations,
    keys,
    looks,
    bodies,
    served_bodies,
    streams,
    whole_life,
]


async def held(hub, client):
    """What the hub or the client still holds."""
    core, pending = hub._driver.core, client._attached.pending
    leases = [entry.key for entry in await client.state.list("mpreg.") if not entry.key.endswith("/gate")]
    queues = [(queue.working, queue.workers) for queue in await hub.feature("queues").seen()]
    found = {
        "leases": leases,
        "jobs": [each for each in queues if each != (0, 0)],
        "services": [each.name for each in await client.services() if each.name in ("echo", "shop")],
        "subscribers": (await client.publish("t", 0, allow_no_receivers=True)).receivers,
        "requests": len(core.requests),
        "connections": len(core.clients) - 1,
        "calls": len(pending._calls),
        "own leases": dict(recipes._held),
        "own services": tuple(client._serving.offers),
        "own subscriptions": list(client._subscriptions.wanted),
        "own registrations": dict(client._registered.instances),
    }
    return {name: each for name, each in found.items() if each}


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
async def test_nothing_stays_held(node, monkeypatch, program, cancelled, is_late):
    for patience in ("locks.leases.GIVE_UP_S", "client.GIVE_BACK_S", "parts.caller.STOP_S", "bodies.server.STOP_S"):
        monkeypatch.setattr(f"mpreg_client.{patience}", 10.0)  # the machine may be busy
    runner = node("hub", "global", "us")
    async with runner as hub, Client(port_of(runner)) as client, serving_body(hub, "body", read_all, drain_timeout=0):
        await until(hub.ready)
        await client.state.put("ready", 1, consistency="linearizable")
        async for turn in each_run(lambda: program(client, Client(port_of(runner))), cancelled, is_late=is_late):
            found = None
            with anyio.move_on_after(10):
                while found := await held(hub, client):
                    await anyio.sleep(0.01)
            assert found == {}, f"cancelled at wait {turn}"
        assert turn > 2


def test_each_operation_is_in_a_program(anyio_backend, cancelled, is_late):
    source = "".join(map(inspect.getsource, PROGRAMS))
    parts = {"look", "find", "take"}  # of `watch`, `get` and `lock`
    parts |= {"fetch_members", "scan"}  # other names of `members` and `list`
    names = {name for kind in (Client, HubKeys) for name, _ in inspect.getmembers(kind, inspect.isfunction)}
    assert [name for name in names - parts if not name.startswith("_") and f".{name}(" not in source] == []
