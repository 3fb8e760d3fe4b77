"""The hub of a client is killed during each kind of call.

What may be repeated goes on at the next hub. If a call may not be repeated, its error says that it may have happened.
Then it happened once at most: not at all if the hub did not hear of it, else once.
"""

import anyio
import pytest
from cut_lines import line_to
from real_nodes import until

from mpreg_client import Client, Cluster
from mpreg_core.errors import MpregError

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

GOES_ON = "goes on"
CALLS = {}


def call(there, back=None):
    """A row. The function gets a client, a hub that lives, and `cut`: the other hub is killed at the next call.

    It gives what must be `there` if the hub did not hear the call, and `back` if only its answer was lost. If that is
    known only when both hubs know all, it gives a function.
    """

    def add(function):
        CALLS[function.__name__.strip("_")] = function, {"there": there, "back": there if back is None else back}
        return function

    return add


async def outcome(awaitable):
    """How a call ended that may not be repeated."""
    try:
        await awaitable
    except MpregError as error:
        return "may not have happened" if not error.definite else f"did not happen: {error}"
    return "happened"


LOST = "may not have happened"


def values(hub, key):
    return [entry.value for entry in hub.state.list(key)[0]]


@call(GOES_ON)
async def get(client, hub, cut):
    await hub.state.put("get", GOES_ON, scope="region", consistency="linearizable")
    cut()
    return (await client.state.get("get", scope="region", consistency="linearizable")).value


@call(GOES_ON)
async def list_(client, hub, cut):
    await hub.state.put("list", GOES_ON, scope="region")
    await until(lambda: client.hub)
    cut()
    while not (found := await client.state.list("list")):
        pass
    return found[0].value


@call((LOST, []), (LOST, [1]))
async def put(client, hub, cut):
    cut()
    ended = await outcome(client.state.put("put", 1, scope="region", policy="counter"))
    return lambda: (ended, values(hub, "put"))


@call((LOST, []), (LOST, [1]))
async def counter(client, hub, cut):
    cut()
    ended = await outcome(client.counter("counter", scope="region").add(1))
    return lambda: (ended, values(hub, "counter"))


@call((LOST, [0]), (LOST, [1]))
async def compare_and_set(client, hub, cut):
    now = await hub.state.put("cas", 0, scope="region", consistency="linearizable")
    cut()
    ended = await outcome(client.state.put("cas", 1, scope="region", if_version=now.version))
    return lambda: (ended, values(hub, "cas"))


@call((LOST, [0]), (LOST, []))
async def delete(client, hub, cut):
    now = await hub.state.put("delete", 0, scope="region", consistency="linearizable")
    cut()
    ended = await outcome(client.state.delete("delete", scope="region", if_version=now.version))
    return lambda: (ended, values(hub, "delete"))


@call((LOST, []), (LOST, [1]))
async def propose(client, hub, cut):
    cut()
    ended = await outcome(client.propose("propose", 1, scope="region"))
    return lambda: (ended, values(hub, "propose"))


@call([1, 2])
async def watch(client, hub, cut):
    watched = client.state.watch("watch", int, scope="region")
    await hub.state.put("watch", 1, scope="region")
    seen = [await anext(watched)]
    cut()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: hub.state.put("watch", 2, scope="region"))
        seen.append(await anext(watched))
    return seen


@call([1, 2, None])
async def watch_prefix(client, hub, cut):
    watched = client.state.watch_prefix("watch_p", int, scope="region")
    await hub.state.put("watch_prefix", 1, scope="region")
    seen = [(await anext(watched)).value]
    cut()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(lambda: hub.state.put("watch_prefix", 2, scope="region"))
        seen.append((await anext(watched)).value)
    await hub.state.delete("watch_prefix", scope="region")
    return [*seen, (await anext(watched)).value]


async def holders(client, hub, cut, kind):
    """How many hold a lease while this client does, and when it has given it back."""
    cut()
    async with getattr(client, kind)("it", scope="region"):
        during = len(values(hub, f"mpreg.{'locks' if kind == 'lock' else 'leaders'}/it"))
    return lambda: (during, len(values(hub, f"mpreg.{'locks' if kind == 'lock' else 'leaders'}/it")))


@call((1, 0))
async def lock(client, hub, cut):
    return await holders(client, hub, cut, "lock")


@call((1, 0))
async def lead(client, hub, cut):
    return await holders(client, hub, cut, "lead")


async def rest_of(hub, name):
    """The jobs that are left in a queue."""
    return [job.payload async for job in hub.queue(name, scope="region").work(until_empty=True)]


@call(True)
async def queue_put(client, hub, cut):
    cut()
    await client.queue("put", scope="region").put(1)
    return set(await rest_of(hub, "put")) == {1}


@call((1, 1), (1, 2))
async def queue_take(client, hub, cut):
    await hub.queue("take", scope="region").put(1)
    cut()
    job = await anext(client.queue("take", scope="region").work(within=1.0))
    return job.payload, job.attempt


@call([])
async def queue_ack(client, hub, cut):
    await hub.queue("ack", scope="region").put(1)
    job = await anext(client.queue("ack", scope="region").work())
    cut()
    await job.ack()
    return await rest_of(hub, "ack")


@call([1])
async def queue_nak(client, hub, cut):
    await hub.queue("nak", scope="region").put(1)
    job = await anext(client.queue("nak", scope="region").work())
    cut()
    await job.nak()
    return await rest_of(hub, "nak")


@call([])
async def queue_extend(client, hub, cut):
    await hub.queue("extend", scope="region").put(1)
    job = await anext(client.queue("extend", scope="region").work())
    cut()
    await job.extend()
    return await rest_of(hub, "extend")


async def asked(client, hub, cut, service, **how):
    ran = []

    async def answer(request):
        ran.append(1)
        return GOES_ON

    await hub.serve(service, answer)
    await client.request(service, 0, idempotent=True)
    ran.clear()
    cut()
    return ran, client.request(service, 0, **how)


@call(GOES_ON)
async def request_that_may_run_twice(client, hub, cut):
    _, reply = await asked(client, hub, cut, "twice", idempotent=True)
    return (await reply).payload


@call((LOST, []), (LOST, [1]))
async def request_that_may_not(client, hub, cut):
    ran, reply = await asked(client, hub, cut, "once")
    ended = await outcome(reply)
    return lambda: (ended, ran)


async def heard(hub, topic, act):
    """What somebody at a hub hears while something is done."""
    got = []
    async with hub.subscribe(topic) as messages, anyio.create_task_group() as tasks:

        async def hear():
            async for message in messages:
                got.append(message.payload)

        tasks.start_soon(hear)
        ended = await act
        if ended == "happened":
            await until(lambda: got)
        tasks.cancel_scope.cancel()
    return ended, bool(got)


@call("happened")
async def publish_at_least_once(client, hub, cut):
    cut()
    ended, was_heard = await heard(hub, "sure", outcome(client.publish("sure", 1, at_least_once=True)))
    return ended if was_heard else "nobody heard"


@call(LOST)
async def publish(client, hub, cut):
    cut()
    return await outcome(client.publish("perhaps", 1))


@call(GOES_ON)
async def subscribe(client, hub, cut):
    cut()
    async with client.subscribe("news") as messages:
        await hub.publish("news", GOES_ON, at_least_once=True)
        return (await anext(messages)).payload


@call(GOES_ON)
async def serve(client, hub, cut):
    async def answer(request):
        return GOES_ON

    cut()
    await client.serve("served", answer)
    return (await hub.request("served", 0)).payload


@call("hub-2")
async def register(client, hub, cut):
    cut()
    return (await client.register(Cluster(id="shop", services=["sell"], endpoints=["http://127.0.0.1:9/"]))).hub


@call("hub-1")  # only the line is cut: the other hub passes the heartbeat on to the one that has the registration
async def heartbeat(client, hub, cut):
    await client.register(Cluster(id="mill", services=["grind"], endpoints=["http://127.0.0.1:9/"]))
    cut()
    return (await client.heartbeat("mill")).hub


@call(GOES_ON)
async def discover(client, hub, cut):
    async def answer(request):
        return None

    await hub.serve("found", answer)
    cut()
    while not await client.discover("found"):
        pass
    return GOES_ON


@call(True)
async def members(client, hub, cut):
    cut()
    return len(await client.members()) >= 3


def held(hub):
    return [(entry.key, entry.value, entry.version) for entry in hub.state.list()[0]]


@pytest.mark.parametrize("way", ["there", "back"])
async def test_each_kind_of_call_outlives_the_hub_or_says_that_it_may_have_happened(node, way):
    found, top = {}, node("top", "regional", "us")
    async with (
        top,
        (one := node("hub-1", "local", "us", above=top)) as first,
        (two := node("hub-2", "local", "us", above=top)) as second,
    ):
        await until(lambda: first.ready() and second.ready())

        async def play(name, function):
            async with line_to(one.endpoints["routing"].port) as line, Client(f"127.0.0.1:{line.port}") as client:
                client._selector._addresses.append(("127.0.0.1", two.endpoints["routing"].port))
                found[name] = await function(client, second, lambda: line.cut(way))
                assert line.is_cut, f"{name}: the hub was not killed"

        with anyio.fail_after(50):
            async with anyio.create_task_group() as tasks:
                for name, (function, _) in CALLS.items():
                    tasks.start_soon(play, name, function)
        await until(lambda: held(first) == held(second))
        ended = {name: each() if callable(each) else each for name, each in found.items()}
    assert ended == {name: expected[way] for name, (_, expected) in CALLS.items()}
