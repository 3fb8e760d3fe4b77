"""A client with steady requests connects to the hub of their instances, and its own hub is the fallback."""

import socket
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import anyio
import pytest
from envelopes import envelope
from msgspec import structs
from real_nodes import port_of, until
from sessions import become

from mpreg_cli.inspect.routes import draw
from mpreg_client import Client, NoRouteError, tls_context
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_core import Identity, decode_headers
from mpreg_core.errors import MpregError, OverloadedError, UnavailableError
from mpreg_node.features.clients import offers

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def quickly(monkeypatch):
    """Routes are reviewed five times as often. A loaded machine must not look like a slow or lost path."""
    for module in ("mpreg_client.shortcuts.flow", "mpreg_node.features.requests.routing.shortcuts"):
        monkeypatch.setattr(f"{module}.REVIEW_NS", 200_000_000)
    monkeypatch.setattr("mpreg_client.shortcuts.keepalive.SLOWER_MARGIN_NS", 10**10)
    monkeypatch.setattr("mpreg_client.shortcuts.flow.SLOW_MARGIN_NS", 10**10)


@asynccontextmanager
async def region(node, *serving, security=lambda name: {}, **how):
    """A regional hub, the local hub `home` with a client, and a local hub with an instance of `pay` for each name."""
    made = SimpleNamespace(hubs={}, servers={}, calls=Counter(), act=None)

    def handler(name):
        async def pay(request):
            made.calls[name] += 1
            return await made.act(name, request) if made.act else name

        return pay

    async with AsyncExitStack() as stack:
        above = node("r", "regional", "us", security=security("r"))
        await stack.enter_async_context(above)
        for name in ("home", *(name for name in serving if name != "home")):
            hub = node(name, "local", "us", above=above, security=security(name))
            made.hubs[name] = await stack.enter_async_context(hub)
            if name == "home":
                made.client = await stack.enter_async_context(Client(port_of(hub), name="caller", **how))
            if name in serving:
                made.servers[name] = await stack.enter_async_context(Client(port_of(hub), **how))
                await made.servers[name].serve("pay", handler(name))
        await until(lambda: sum(it.healthy for it in core(made, "home").directory.groups("pay")) == len(serving), 30)
        yield made


def core(made, hub):
    return made.hubs[hub]._driver.core.itself


async def ask_until(made, condition, **how):
    """Send steady requests until a reply meets the condition."""
    with anyio.fail_after(30):
        while not condition(reply := await made.client.request("pay", None, **how)):
            await anyio.sleep(0.005)
    return reply


async def direct(made, hub="a"):
    return await ask_until(made, lambda reply: reply.path == (hub,))


def reported(made):
    return made.hubs["home"].route("pay").clients.get("caller")


def links(made):
    return [path.link for path in made.client._attached.shortcuts._paths.values() if path.link is not None]


@pytest.mark.slow
async def test_steady_requests_go_to_the_hub_of_their_instance(node, anyio_backend_name):
    async with region(node, "a") as made:
        assert (await made.client.request("pay", None)).path == ("home", "a")
        assert (await direct(made)).payload == "a"
        await ask_until(made, lambda _: reported(made) == "")
        assert made.client.hub == "home"
        for how in ({"target": "a"}, {"hedge": 1.0, "idempotent": True}):
            assert (await made.client.request("pay", None, **how)).path == ("home", "a")


@pytest.mark.slow
async def test_each_field_of_the_envelope_goes_from_the_arguments_of_request_to_the_handler(node):
    """From a client and from a node, to either: along the tree, by shortcut, and after a shortcut's refusal."""
    names, arrived = {*RequestEnvelope.__struct_fields__} - {"payload", "budget_ms", "client", "credit"}, []

    async def note(request):
        arrived.append({name: getattr(request, name) for name in names})

    async def path_of(caller, service, number):
        fields = {name: getattr(envelope(number), name) for name in names}
        fields["headers"] = decode_headers(fields["headers"])
        if caller is made.client:  # only a node may name the caller
            del fields["identity"]
        reply = await caller.request(service, None, **fields)
        assert arrived[-1] == {"identity": None} | fields
        return reply.path

    async with region(node, "a") as made:
        made.act = lambda name, request: note(request)
        await made.hubs["home"].serve("own", note)
        for number, (caller, service) in enumerate(product((made.client, made.hubs["home"]), ("pay", "own"))):
            await path_of(caller, service, 3 * number + 1)
        with anyio.fail_after(30):
            while await path_of(made.client, "pay", 2) != ("a",):
                await anyio.sleep(0.005)
        for session in core(made, "a").clients.sessions.values():
            become(session, Identity("eye", "viewer"))
        assert await path_of(made.client, "pay", 5) == ("home", "a")


@pytest.mark.slow
async def test_a_raised_priority_is_inherited_at_the_hub_that_knows_the_served_call(node):
    async def outer(request):
        return (await made.client.request("pay", None)).path

    async with region(node, "a") as made:
        await made.client.serve("outer", outer)
        await direct(made)
        assert (await made.client.request("outer", None, priority=1)).payload == ["home", "a"]


@pytest.mark.slow
async def test_the_instances_at_its_own_hub_keep_their_share(node):
    async with region(node, "home", "a", "b") as made:
        await direct(made)
        made.calls.clear()
        for _ in range(150):
            await made.client.request("pay", None)
        assert made.calls == pytest.approx(dict.fromkeys(("home", "a", "b"), 50), abs=8)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["the instance stops", "its hub drains"])
async def test_no_request_fails_or_runs_twice_when(node, change):
    async with region(node, "a", "b") as made:
        await direct(made)
        made.calls.clear()
        await (made.servers["a"].stop_serving("pay") if change == "the instance stops" else made.hubs["a"].drain())
        replies = [await made.client.request("pay", None) for _ in range(20)]
        assert [reply.payload for reply in replies] == ["b"] * 20
        assert made.calls == {"b": 20}
        refused = core(made, "a").state.counters.get(("mpreg_requests_total", (("outcome", "no_route"),)), 0)
        assert refused == 0


@pytest.mark.slow_except_first
@pytest.mark.parametrize("idempotent", [True, False])
async def test_if_the_connection_breaks_only_an_idempotent_request_is_repeated(node, idempotent):
    async def cut_once(name, request):
        if request.path == ("a",):
            links(made)[0]._socket.shutdown(socket.SHUT_RDWR)
            await anyio.sleep_forever()
        return name

    async with region(node, "a") as made:
        await direct(made)
        made.act = cut_once
        if idempotent:
            assert (await made.client.request("pay", None, idempotent=True)).path == ("home", "a")
        else:
            with pytest.raises(UnavailableError) as raised:
                await made.client.request("pay", None)
            assert not raised.value.definite
        assert (await made.client.request("pay", None)).path == ("home", "a")


@pytest.mark.slow
async def test_a_connection_that_falls_silent_costs_no_idempotent_request(node):
    async with region(node, "a") as made:
        await direct(made)
        links(made)[0]._on_messages = lambda messages: None
        assert (await made.client.request("pay", None, idempotent=True, timeout=30)).path == ("home", "a")
        await ask_until(made, lambda _: reported(made) == "a cannot be reached: it does not respond")


@pytest.mark.slow
async def test_an_instance_that_fails_is_left_to_the_breakers(node):
    async def fail_at_a(name, request):
        if name == "a":
            raise MpregError("no")
        return name

    async with region(node, "a", "b") as made:
        await direct(made)
        made.act, breakers = fail_at_a, core(made, "home").requests.locator.planner.breakers
        with anyio.fail_after(30):
            while not breakers.tripped():
                assert (await made.client.request("pay", None, idempotent=True)).payload == "b"
                await anyio.sleep(0.02)
        assert [backend.name for backend in breakers.tripped()] == ["a"]


@pytest.mark.slow
@pytest.mark.parametrize("is_nested", [False, True])
async def test_a_request_that_fails_everywhere_is_retried_by_one_layer(node, is_nested):
    async def broken(request):
        raise MpregError("broken")

    async def fail(name, request):
        await (made.servers[name].request("broken", None) if is_nested else broken(request))

    async with region(node, "a", "b") as made:
        for server in made.servers.values():
            await server.serve("broken", broken)
        await direct(made)
        made.act = fail
        made.calls.clear()
        with pytest.raises(MpregError, match="broken"):
            await made.client.request("pay", None, idempotent=True)
        assert made.calls.total() == (1 if is_nested else 2)


@pytest.mark.slow
async def test_with_one_upstream_the_tree_retries_at_one_other_instance(node):
    async def fail(name, request):
        raise MpregError("broken")

    async with region(node, "a", "b") as made:
        for _ in range(3):
            made.act = None
            await direct(made)
            flow = made.client._attached.shortcuts.flows["pay"]
            flow.use([it for it in flow.upstreams if it.hub == "a"])
            made.act = fail
            made.calls.clear()
            with pytest.raises(MpregError, match="broken"):
                await made.client.request("pay", None, idempotent=True)
            assert made.calls == {"a": 1, "b": 1}


@pytest.mark.slow
async def test_an_only_instance_that_is_overloaded_gets_each_request_once(node):
    async def overloaded(name, request):
        raise OverloadedError("later")

    async with region(node, "a") as made:
        await direct(made)
        made.act = overloaded
        made.calls.clear()
        with pytest.raises(OverloadedError):
            await made.client.request("pay", None, idempotent=True)
        assert made.calls == {"a": 1}


@pytest.mark.slow
async def test_a_cancelled_request_ends_its_handler(node):
    began, ended = anyio.Event(), anyio.Event()

    async def wait(name, request):
        began.set()
        try:
            await anyio.sleep_forever()
        finally:
            ended.set()

    async with region(node, "a") as made:
        await direct(made)
        made.act = wait
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: made.client.request("pay", None, timeout=60))
            await began.wait()
            tasks.cancel_scope.cancel()
        await until(ended.is_set)


@pytest.mark.slow
async def test_the_other_hub_checks_the_client_itself(node):
    async with region(node, "a") as made:
        authenticator = SimpleNamespace(identify=refuse, is_revoked=lambda *_: False)
        core(made, "a").state.settings = replace(core(made, "a").state.settings, authenticator=authenticator)
        reply = await ask_until(made, lambda _: "cannot be reached: not you" in (reported(made) or ""))
        assert reply.path == ("home", "a")


def refuse(token, wall_ms):
    raise UnavailableError("not you")


@pytest.mark.slow
async def test_no_token_goes_to_another_node_at_the_offered_address(node, monkeypatch):
    other = node("other", "local", "us")
    async with other as running, region(node, "a") as made:
        share_of, port = offers._share_of, other.endpoints["routing"].port
        monkeypatch.setattr(offers, "_share_of", lambda exit: structs.replace(share_of(exit), port=port))
        await ask_until(made, lambda _: "another program listens at" in (reported(made) or ""))
        assert len(running._driver.core.clients) == 0


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [True, False])
async def test_a_shortcut_is_encrypted_if_the_tree_is(node, files, has_tls):
    how = {"tls": tls_context(files.ca, *files.client("bill", "operator"))} if has_tls else {}
    keys = {"gossip_keys": ["A" * 43 + "="]}
    async with region(node, "a", security=files.security if has_tls else lambda name: keys, **how) as made:
        if has_tls:
            await direct(made)
        else:
            await ask_until(made, lambda _: "the client has no TLS" in (reported(made) or ""))
            assert links(made) == []


@pytest.mark.slow
async def test_an_idle_connection_closes(node, monkeypatch):
    async with region(node, "a") as made:
        await direct(made)
        assert len(core(made, "a").clients) == 2
        monkeypatch.setattr("mpreg_client.shortcuts.keepalive.IDLE_NS", 0)
        await until(lambda: len(core(made, "a").clients) == 1)
        assert (await made.client.request("pay", None)).payload == "a"


def test_routes_shows_the_paths_in_use():
    shortcut = {"path": ["l1", "l2"], "share": 1.0, "tree": ["l1", "r1", "r2", "l2"]}
    clients = {"x": "", "y": "", "z": "probing l2"}
    route = {"to": "pay", "path": ["l1", "l2"], "pool": "", "cost_ms": 1.0, "alternatives": [], "reason": ""}
    table = draw(route | {"shortcuts": [shortcut], "no_shortcut": "", "clients": clients})
    assert [str(cell) for cell in table.columns[1].cells][-2:] == [
        "100% l1 -> l2, instead of l1 -> r1 -> r2 -> l2",
        "2 direct; 1 through this hub: probing l2",
    ]


@pytest.mark.slow
async def test_tags_and_a_new_split_overrule_a_shortcut(node):
    async def canary(request):
        return "canary"

    async with region(node, "a") as made:
        await direct(made)
        tags = {"version": "2"}
        with pytest.raises(NoRouteError, match="has version='2'"):
            await made.client.request("pay", 1, tags=tags)
        await made.client.state.put("mpreg.policy/pay", {"split": [{"tags": tags, "percent": 20}]}, scope="federation")
        await made.client.serve("pay", canary, tags=tags)
        await ask_until(made, lambda reply: reply.payload == "canary")
        served = [(await made.client.request("pay", 1)).payload for _ in range(100)]
        assert 18 <= served.count("canary") <= 22
