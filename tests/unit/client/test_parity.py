"""`Client` and `Node` implement `Federation`: one program gets the same results and errors from both."""

import inspect

import msgspec
import pytest
from real_nodes import port_of

from mpreg_client import Client, Cluster, Federation, MpregError
from mpreg_node.api.running_node import RunningNode

SHARED = [name for name, _ in inspect.getmembers(Federation, inspect.isfunction) if not name.startswith("_")]


@pytest.mark.parametrize("name", SHARED)
def test_a_node_takes_every_argument_that_a_client_takes(name):
    of_client, of_node = (inspect.signature(getattr(kind, name)).parameters for kind in (Client, RunningNode))
    assert [(each, of_node[each].kind) for each in of_client if each in of_node] == [
        (each, parameter.kind) for each, parameter in of_client.items()
    ]


async def echo(request):
    return request.payload


async def subscribe(federation, pattern, **how):
    async with federation.subscribe(pattern, **how):
        pass


async def lock(federation, name, **how):
    async with federation.lock(name, **how):
        pass


WRONG = {
    "unknown service": lambda it: it.request("nobody", 1, timeout=0.1),
    "no service name": lambda it: it.request(7, 1),
    "negative timeout": lambda it: it.request("mpreg.echo", 1, timeout=-1),
    "payload that is no JSON": lambda it: it.request("mpreg.echo", object()),
    "huge payload": lambda it: it.request("mpreg.echo", "x" * 600_000),
    "reserved service": lambda it: it.serve("mpreg.mine", echo),
    "no handler": lambda it: it.serve("mine", 7),
    "timeout of serve": lambda it: it.serve("mine", echo, timeout="soon"),
    "pattern as topic": lambda it: it.publish("a.*", 1),
    "huge message": lambda it: it.publish("a", "x" * 200_000),
    "no receivers": lambda it: it.publish("a", 1, at_least_once=True, timeout=0.05),
    "bad pattern": lambda it: subscribe(it, "a.>"),
    "missing key": lambda it: it.state.get("nothing"),
    "empty key": lambda it: it.state.put("", 1),
    "key that is no text": lambda it: it.state.put(7, 1),
    "unknown scope": lambda it: it.state.put("k", 1, scope="planet"),
    "unknown consistency to read": lambda it: it.state.get("k", consistency="strong"),
    "unknown consistency to write": lambda it: it.state.put("k", 1, consistency="strong"),
    "unknown consistency to delete": lambda it: it.state.delete("k", consistency="strong"),
    "unknown policy": lambda it: it.state.put("k", 1, policy="newest"),
    "negative ttl": lambda it: it.state.put("k", 1, ttl=-1),
    "timeout of a write": lambda it: it.state.put("k", 1, timeout="soon"),
    "stale version": lambda it: it.state.put("k", 1, if_version="1"),
    "delete of a missing key": lambda it: it.state.delete("nothing"),
    "unknown scope to scan": lambda it: it.state.scan(scope="planet"),
    "proposal in an unknown scope": lambda it: it.propose("k", 1, scope="planet"),
    "timeout of a proposal": lambda it: it.propose("k", 1, timeout=-1),
    "lock without a name": lambda it: lock(it, ""),
    "unknown cluster": lambda it: it.deregister("nobody"),
    "heartbeat of an unknown cluster": lambda it: it.heartbeat("nobody"),
    "no cluster": lambda it: it.register({"id": "x"}),
    "cluster with a bad id": lambda it: it.register(Cluster(id="a b", services=("s",))),
    "unknown name in the catalog": lambda it: it.services("nobody"),
    "unknown status": lambda it: it.services(status="fine"),
    "limit of discover": lambda it: it.discover("s", limit="many"),
}


async def error_of(call, federation):
    try:
        await call(federation)
    except Exception as error:
        return type(error)
    return None


@pytest.mark.anyio
async def test_a_wrong_call_raises_the_same_error_at_both(node):
    hub = node("hub", "global", "us")
    async with hub as running, Client(port_of(hub)) as client:
        of_client = {name: await error_of(call, client) for name, call in WRONG.items()}
        of_node = {name: await error_of(call, running) for name, call in WRONG.items()}
    assert of_node == of_client
    assert [name for name, kind in of_client.items() if kind is None or not issubclass(kind, MpregError)] == []


@pytest.mark.anyio
async def test_reads_give_the_same_at_both(node):
    hub = node("hub", "global", "us")
    async with hub as running, Client(port_of(hub)) as client:
        await running.serve("echo", echo)
        await running.state.put("a/1", {"pair": (1, 2)})
        await client.state.put("a/2", 2, consistency="linearizable")
        results = [
            [
                await it.state.scan("a/"),
                await it.state.get("a/1"),
                await it.fetch_members(),
                [(each.node, each.status) for each in await it.discover("echo")],
                [(each.name, each.status, each.total) for each in await it.services()],
                (await it.request("echo", {"pair": (1, 2)})).payload,
                (await it.publish("news", {"pair": (1, 2)})).payload,
                (await it.propose("leader", (1, 2))).value,
            ]
            for it in (client, running)
        ]
    assert results[0] == results[1]
    assert [msgspec.to_builtins(entry.value) for entry in results[0][0]] == [{"pair": [1, 2]}, 2]
