"""Bulk fills a thin, long link, and delays nothing else on it. The hubs and clients are whole, as in the swarm."""

from collections import Counter
from functools import partial

import anyio
import pytest
from swarm.federation import formed
from swarm.newcomers import MBIT_S
from swarm.plan import calm

from mpreg_client import request_body, serving_body
from mpreg_testkit.sim.network import Link

pytestmark = pytest.mark.slow

BYTES_S, RTT_S, BLOCK = 10 * MBIT_S, 0.15, bytes(200_000)


@pytest.fixture(params=["between the hubs", "at the server"])
def programs(request, tmp_path):
    """A server, and two callers on the other side of the link."""
    with formed(calm(0, "quorum", "hubs:3", {"network.shortcuts": False}), tmp_path) as federation:
        near, far, _ = federation.hubs
        server = far if request.param == "between the hubs" else federation.client("server", [near])
        callers = [federation.client(name, [near]) for name in ("greedy", "modest")]
        federation.world.network.slow[server.machine.name] = Link(delay_s=RTT_S / 2)
        federation.limit(server, BYTES_S)
        federation.world.run(5)
        yield server, *callers


@pytest.mark.parametrize("kind", ["bodies", "streams", "requests"])
def test_small_requests_take_a_round_trip_beside_bulk_and_no_caller_starves(programs, kind):
    (server, greedy, modest), moved = programs, Counter()
    federation = server.federation

    async def sink(request, body):
        async for part in body:
            moved[request.client] += len(part)

    async def blocks(request):
        while True:
            yield BLOCK

    async def take(request):
        moved[request.client] += len(request.payload)

    async def serve():
        for service, handler in (("blocks", blocks), ("take", take), ("small", take)):
            await server.api.serve(service, handler)
        async with serving_body(server.api, "sink", sink):
            await anyio.sleep_forever()

    async def load(host):
        if kind == "bodies":
            await request_body(host.api, "sink", [BLOCK] * 300)
        while kind == "requests":
            await host.api.request("take", BLOCK, timeout=30, priority=-1)
        async for item in host.api.stream("blocks", None):
            moved[host.name] += len(item)

    async def ask(api):
        began_s = federation.now_s
        await api.request("small", b"")
        return federation.now_s - began_s

    server.process.spawn(serve)
    federation.world.run(3)
    alone_s = min(federation.call(greedy, ask) for _ in range(2))
    tasks = [host.process.spawn(partial(load, host)) for host in [greedy] * 12 + [modest]]
    federation.world.run(4)
    moved.clear()
    began_s, times = federation.now_s, [federation.call(greedy, ask) for _ in range(50)]
    assert max(times) < 1.5 * alone_s
    assert moved.total() > 0.8 * BYTES_S * (federation.now_s - began_s)
    assert moved["modest"] > moved.total() / len(tasks)
    assert not any(task.done() for task in tasks)


def test_the_requests_of_one_caller_begin_in_their_order_whatever_their_sizes_and_services(programs):
    (server, caller, _), begun = programs, []
    federation, calls = server.federation, [("write", BLOCK, 0), ("write", BLOCK, 1), ("commit", b"", 0)] * 3
    calls.append(("commit", b"", -1))

    async def note(request):
        begun.append(request.service)

    async def send(api):
        async with anyio.create_task_group() as tasks:
            for service, payload, priority in calls:
                tasks.start_soon(partial(api.request, service, payload, priority=priority))

    for service in ("write", "commit"):
        federation.call(server, lambda api, it=service: api.serve(it, note))
    federation.world.run(3)
    federation.call(caller, send)
    assert begun == [service for service, *_ in calls]


def test_a_server_that_stops_has_delivered_its_large_replies(programs):
    (server, caller, _), begun = programs, []
    federation = server.federation

    async def block(request):
        begun.append(request)
        return BLOCK

    federation.call(server, lambda api: api.serve("block", block))
    federation.world.run(3)
    tasks = [caller.process.spawn(partial(caller.api.request, "block", None, timeout=20)) for _ in range(8)]
    assert federation.wait(lambda: len(begun) == len(tasks), 5, 0.01)
    server.stop()
    assert federation.wait(lambda: all(task.done() for task in tasks), 10)
    assert all(task.result().payload == BLOCK for task in tasks)


@pytest.mark.parametrize("programs", ["at the server"], indirect=True)
@pytest.mark.parametrize("then", ["calls", "replies", "stops the hub"])
def test_a_subscriber_gets_large_messages_before_what_follows_them(programs, then):
    (subscriber, publisher, _), got = programs, []
    federation = subscriber.federation

    async def count(request):
        await anyio.sleep(0.01)
        return len(got)

    async def subscribe():
        await subscriber.api.serve("count", count)
        async with subscriber.api.subscribe("blocks") as messages:
            async for message in messages:
                got.append(message)

    async def publish(request):
        for _ in range(8):
            await publisher.api.publish("blocks", BLOCK[:100_000])

    subscriber.process.spawn(subscribe)
    federation.call(publisher, lambda api: api.serve("publish", publish))
    federation.world.run(3)
    if then == "replies":
        federation.call(subscriber, lambda api: api.request("publish", None))
        federation.world.run(0.01)
    else:
        federation.call(publisher, publish)
    if then == "calls":
        assert federation.call(publisher, lambda api: api.request("count", None)).payload == 8
    elif then == "stops the hub":
        federation.hubs[0].stop()
        federation.world.run(10)
    assert len(got) == 8


@pytest.mark.parametrize("programs", ["at the server"], indirect=True)
def test_a_watcher_gets_a_large_change_before_the_call_that_follows_it(programs):
    (watcher, writer, _), seen = programs, []
    federation = watcher.federation

    async def last(request):
        await anyio.sleep(0.01)
        return seen[-1]

    async def watch():
        await watcher.api.serve("last", last)
        async for change in watcher.api.state.watch_prefix("config/"):
            seen.append(change.entry.value[0])

    async def write_and_ask(api, name):
        await api.state.put("config/main", name * 200_000, consistency="linearizable")
        return (await api.request("last", None)).payload

    watcher.process.spawn(watch)
    for name in "abc":
        federation.world.run(3)
        assert federation.call(writer, partial(write_and_ask, name=name)) == name
