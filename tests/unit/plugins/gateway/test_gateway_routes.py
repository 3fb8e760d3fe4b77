"""Routes find the service of a request, and instances have options of their own, at real nodes."""

import json
from contextlib import suppress
from types import SimpleNamespace

import anyio
import pytest
from http_peers import connected, response
from msgspec import Struct
from node_roles import security, token
from real_nodes import until

from mpreg_core import (
    Cluster,
    ConfigError,
    Destination,
    GatewayResponse,
    GatewayRouteSpec,
    HealthCheck,
    ProxyOptions,
    ReadBody,
    hookimpl,
    models_in,
)
from mpreg_gateway.routes import bodies
from mpreg_node.plugins.discovery import load_plugins

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

PATHS = pytest.mark.parametrize("path", ["own", "hubs"])
ALL, CHAT = {"routes": ["host", "openai", "trial", "path"]}, "/v1/chat/completions"

RESULTS = {
    "/raises": lambda: 1 / 0,
    "/none": lambda: None,
    "/internal": lambda: Destination("mpreg.echo"),
    "/prefix": lambda: Destination("web", strip_prefix="/pre"),
    "/queue": lambda: Destination("web", queue_timeout=0),
    "/again": ReadBody,
    "/header": lambda: GatewayResponse(200, headers=(("A", "b\r\nC: d"),)),
    "/teapot": lambda: GatewayResponse(418, b"tea", "text/plain"),
}


class Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    service: str = "none"


class Trial:
    def __init__(self, context, options):
        self.options = options

    def matches(self, request):
        return request.path in (*RESULTS, "/body")

    def route(self, now_ns, request):
        if request.path == "/body":
            return ReadBody() if request.body is None else Destination(self.options.service)
        return RESULTS[request.path]()


@pytest.fixture
def plugins():
    spec = GatewayRouteSpec(name="trial", summary="For tests.", create=Trial, options=Options)
    return load_plugins(extra=[("trial", SimpleNamespace(mpreg_gateway_routes=hookimpl(lambda: [spec])))])


def head(target, body=b"", fields="", host="localhost", method=""):
    length = f"Content-Length: {len(body)}\r\n" if body else ""
    return f"{method or ('POST' if body else 'GET')} {target} HTTP/1.1\r\nHost: {host}\r\n{fields}{length}\r\n".encode()


async def ask(it, target, body=b"", **more):
    async with connected(it.port) as client:
        await client.send(head(target, body, **more) + body)
        return await client.read()


def chat(model, padding=0):
    return json.dumps({"messages": [{"role": "user", "content": "x" * padding}], "model": model}).encode()


async def model_server(it, name, models, hub=None, service="llm", **more):
    """Its `models` may change. `generate` handles its POSTs."""

    async def handle(peer, request):
        await peer.finish(request)
        if request.head.method == b"POST":
            return await app.generate(peer)
        listed = json.dumps({"data": [{"id": app.models[0], "aliases": ["", 1, *app.models[1:]]}]}).encode()
        return await peer.send(response(200, listed) if request.head.target == b"/v1/models" else response(app.health))

    app = await it.application(name, hub or it.hub, service, handle=handle)
    app.models, app.health, app.generate = models, 404, lambda peer: peer.send(response(200, name.encode()))
    check = HealthCheck(id="models", address=f"mpreg-openai{app.url.removeprefix('http')}/v1", interval=1)
    app.cluster = Cluster(id=name, services=[service], endpoints=[app.url], checks=[check], **more)
    await (hub or it.hub).api.register(app.cluster)
    return app


async def until_listed(it, *models, fields=""):
    while [each["id"] for each in json.loads((await ask(it, "/v1/models", fields=fields)).body)["data"]] != [*models]:
        await anyio.sleep(0.05)


async def test_a_path_names_the_service_and_the_application_learns_the_prefix(site):
    async with site("own", {**ALL, "trusted_proxies": ["127.0.0.1"]}) as it:
        for target, seen in (
            ("/web/a/b?c=/web", b"/a/b?c=/web"),
            ("/web", b"/"),
            ("/web?a", b"/?a"),
            ("/web//a", b"//a"),
        ):
            assert (await ask(it, target)).body == b"web-1"
            assert it.app.requests[-1].head.target == seen
        await ask(it, "/web/", fields="X-Forwarded-Prefix: /edge/\r\n", host="127.0.0.1:81")
        names = ("host", "x-forwarded-host", "x-forwarded-prefix")
        assert [*map(it.app.requests[-1].values, names)] == [["web.service.mpreg"], ["127.0.0.1:81"], ["/edge/web"]]
        assert (await it.ask(target="/web/a")).status == 200
        assert it.app.requests[-1].head.target == b"/web/a"
        assert [(await ask(it, each)).status for each in ("/", "/mpreg.echo/", "/../web")] == [421] * 3


async def test_a_redirect_stays_in_its_service(site):
    async with site("own", ALL) as it:

        async def redirect(peer, request):
            await peer.send(
                b"HTTP/1.1 301 Moved\r\nContent-Length: 0\r\nlocation: %b\r\n\r\n" % request.values("to")[0].encode()
            )

        app = await it.application("shop-1", it.hub, "shop", handle=redirect)
        kept = ("/shop/a", "/shop?a", "a/", "https://other.example/a", "//other.example/a")
        moved = {"/a/": "/shop/a/", "/shops": "/shop/shops", "http://shop.service.mpreg:80": "/shop/"}
        for sent, seen in {**{each: each for each in kept}, **moved, f"{app.url}/a?b": "/shop/a?b"}.items():
            assert (await ask(it, "/shop/", fields=f"To: {sent}\r\n")).values("location") == [seen]
        for target, sent, seen in (
            ("/shop/", "https://localhost/a", "https://localhost/shop/a"),
            ("/shop/shop", "/shop/", "/shop/shop/"),
            ("/shop/shop", "/shop/shop/", "/shop/shop/"),
        ):
            assert (await ask(it, target, fields=f"To: {sent}\r\n", host="localhost")).values("location") == [seen]
        assert (await ask(it, "/", fields="To: /a\r\n", host="shop.service.mpreg")).values("location") == ["/a"]


@pytest.mark.parametrize(("host", "is_heard"), [("localhost", True), ("none.service.mpreg", False)])
async def test_a_slow_upload_to_a_base_url_gets_its_refusal(site, monkeypatch, host, is_heard):
    monkeypatch.setattr("mpreg_gateway.server.LINGER_S", 0.4)
    async with site("own", ALL) as it:
        client, sent = await it.client(), 0
        await client.send(head("/none/", b"x" * 40, host=host))
        with suppress(OSError, anyio.BrokenResourceError):
            for _ in range(40):
                await anyio.sleep(0.04)
                await client.send(b"x")
                sent += 1
        assert (sent == 40) == is_heard


async def test_without_authentication_a_page_cannot_point_its_own_name_at_the_gateway(site):
    async with site("own", ALL) as it:
        got = await ask(it, "/web/", host="evil.example")
        assert (got.status, b"allowed_hosts" in got.body) == (421, True)
        assert (await ask(it, "/web/", host='a"b')).status == 400
        assert not it.app.requests


async def test_by_default_only_the_host_counts(site):
    async with site("own") as it:
        assert [(await ask(it, each)).status for each in ("/web/", "/v1/models")] == [421, 421]


async def test_an_unknown_route_is_refused_before_the_start(site):
    async with site() as it:
        with pytest.raises(ConfigError, match="did you mean 'openai'"):
            await it.node("g", "global", "eu", gateway={"routes": ["opena"]})


async def test_a_faulty_route_fails_only_its_request(site):
    async with site("own", ALL) as it:
        for target in list(RESULTS)[:-1]:
            got = await ask(it, target)
            assert (target, got.status, got.values("x-mpreg-error")) == (target, 500, ["route_failed"])
        got = await ask(it, "/teapot")
        assert (got.status, got.body, got.values("x-mpreg-error")) == (418, b"tea", ["refused"])
        assert (await it.ask()).status == 200
        await until(lambda: (it.count("errors", code="route_failed"), it.count("errors", code="refused")) == (7, 1))


async def test_a_route_has_options_and_a_body_in_chunks_arrives_whole(site):
    async with site() as it:
        hub = await it.node("g", "global", "eu", gateway=ALL, options={"trial": {"service": "web"}})
        app, client = await it.application("web-1", hub), await it.client()
        await client.send(head("/body", fields="Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n", method="POST"))
        interim = await client.head("POST")
        await client.send(b"2\r\nab\r\n1\r\nc\r\n0\r\n\r\n" + head("/web/next"))
        assert ((await client.finish(interim)).interim, (await client.read()).status) == ([100], 200)
        first = app.requests[0]
        assert (first.body, first.values("content-length"), first.values("expect")) == (b"abc", ["3"], [])


@PATHS
async def test_each_model_reaches_its_servers_unchanged_as_the_lists_change(site, path):
    async with site(path, ALL) as it:
        one, two = await model_server(it, "one", ["Org/a", "b:7"]), await model_server(it, "two", ["c"])
        await until_listed(it, "Org/a", "b:7", "c")
        for model, name in (("Org/a", b"one"), ("c", b"two"), ("b:7", b"one")) * 4:
            assert (await ask(it, CHAT, chat(model))).body == name
        assert (await ask(it, CHAT, large := chat("c", 3_000_000))).body == b"two"
        assert large in [each.body for each in two.requests]
        one.models, two.models = ["Org/a"], ["d"]
        await until_listed(it, "Org/a", "d")
        assert [(await ask(it, CHAT, chat(each))).status for each in ("b:7", "c", "d")] == [404, 404, 200]
        assert models_in((await it.hub.api.register(one.cluster)).tags) == ["Org/a"]


async def test_a_server_that_lists_its_model_while_it_loads_is_not_healthy_yet(site):
    async with site("own", ALL) as it:
        app = await model_server(it, "one", ["a"])
        app.health = 503
        await until_listed(it, "a")
        got = await ask(it, CHAT, chat("a"))
        assert (got.status, got.values("x-should-retry"), b"still loading" in got.body) == (503, ["true"], True)
        app.health = 200
        while (await ask(it, CHAT, chat("a"))).status != 200:
            await anyio.sleep(0.1)


@PATHS
async def test_the_models_of_a_server_share_its_slots_and_their_list_takes_none(site, path):
    async with site(path, ALL) as it:
        app, gate, running = await model_server(it, "one", ["a", "b"], streams=1), anyio.Event(), []

        async def generate(peer):
            running.append(peer)
            await gate.wait()
            await peer.send(response())

        app.generate = generate
        await until_listed(it, "a", "b")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask, it, CHAT, chat("a"))
            await until(lambda: running)
            got = await ask(it, CHAT, chat("b"), fields="X-Mpreg-Timeout-Ms: 500\r\n")
            assert (got.status, json.loads(got.body)["error"]["code"], len(running)) == (503, "overloaded", 1)
            await until_listed(it, "a", "b")
            gate.set()
        assert (await it.hub.api.catalog("llm")).services[0].traffic.concurrency.kind == "set"


async def test_a_first_burst_waits_for_a_slot_beyond_the_gateways_timeout(site):
    async with site("own", {**ALL, "timeout": 1}) as it:
        app, statuses = await model_server(it, "one", ["a"], streams=1), []

        async def slowly(peer):
            await anyio.sleep(0.4)
            await peer.send(response())

        async def generate():
            statuses.append((await ask(it, CHAT, chat("a"))).status)

        app.generate = slowly
        await until_listed(it, "a")
        async with anyio.create_task_group() as tasks:
            for _ in range(5):
                tasks.start_soon(generate)
        assert statuses == [200] * 5


@PATHS
async def test_an_instance_has_its_own_host_and_timeout_and_its_503_is_no_fault(site, path):
    async with site(path, {**ALL, "timeout": 1, "idle_timeout": 0.3}) as it:
        proxy = ProxyOptions(rewrite_host=True, response_timeout=2.5, busy_on_503=True)
        app = await model_server(it, "one", ["a"], proxy=proxy)

        async def slowly(peer):
            await anyio.sleep(1.5)
            await peer.send(response(200, b"ab")[:-1])
            await anyio.sleep(1)
            await peer.send(b"b")

        app.generate = slowly
        await until_listed(it, "a")
        assert (await ask(it, CHAT, chat("a"))).body == b"ab"
        posted = next(each for each in app.requests if each.body)
        assert (posted.values("host"), posted.values("x-forwarded-host")) == ([app.url[7:]], ["localhost"])
        app.generate = lambda peer: anyio.sleep_forever()
        got = await ask(it, CHAT, chat("a"))
        assert (got.status, got.values("x-should-retry"), b"within 2.5 s" in got.body) == (504, ["false"], True)
        app.generate = lambda peer: peer.send(response(503))
        assert {(await ask(it, CHAT, chat("a"))).status for _ in range(8)} == {503}
        overloaded = "mpreg_requests_total", (("outcome", "overloaded"),)
        await until(lambda: it.gateway.api.counters().get(overloaded) == 8)


async def test_a_body_is_read_only_for_a_known_caller_and_grants_hide_models(site):
    async with site() as it:
        roles = {"team": {"call": ["llm"]}}
        it.hub = await it.node("g", "global", "eu", gateway=ALL, security=security(roles))
        app = await model_server(it, "one", ["a"])
        await model_server(it, "two", ["b"], service="secret")
        team, admin = (f"Authorization: Bearer {token(it.gateway, each)}\r\n" for each in ("team", "admin"))
        await until_listed(it, "a", "b", fields=admin)
        await until_listed(it, "a", fields=team)
        assert [(await ask(it, CHAT, chat(each), fields=team, host="hub")).status for each in "ab"] == [200, 404]
        assert not any(each.values("authorization") for each in app.requests)
        assert [(await ask(it, each, fields=team)).status for each in ("/llm/v1/models", "/secret/")] == [200, 403]
        client = await it.client()
        await client.send(head(CHAT, b"never sent"))
        got = await client.read()
        assert (got.status, json.loads(got.body)["error"]["code"]) == (401, "invalid_api_key")


async def test_large_bodies_are_bounded_and_hold_up_no_small_one(site, monkeypatch):
    monkeypatch.setattr(bodies, "BODY_BYTES_MAX", 1_000_000)
    monkeypatch.setattr(bodies, "TOTAL_BYTES_MAX", 2_000_000)
    sizes, hold = [], bodies.Bodies._hold
    monkeypatch.setattr(bodies.Bodies, "_hold", lambda *given: (hold(*given), sizes.append(given[-1])))
    async with site("own", ALL) as it:
        await model_server(it, "one", ["a"])
        await until_listed(it, "a")
        client, body = await it.client(), chat("a", 900_000)
        await client.send(head(CHAT, body * 2))
        assert (await client.read()).status == 413
        chunked = head(CHAT, fields="Transfer-Encoding: chunked\r\n", method="POST")
        await (client := await it.client()).send(chunked + b"%x\r\n%b\r\n" % (2 * len(body), body * 2))
        assert (await client.read()).status == 413
        await (stalled := await it.client()).send(head(CHAT, body) + body[:-1])
        await until(lambda: len(body) - 1 in sizes)
        got = await ask(it, CHAT, chat("a", 200_000))
        assert (got.status, got.values("x-should-retry")) == (503, ["true"])
        assert (await ask(it, CHAT, chat("a"))).status == 200
        await stalled.send(body[-1:])
        assert [(await stalled.read()).status, (await ask(it, CHAT, body)).status] == [200, 200]


async def test_a_silent_upload_is_given_up_before_the_idle_timeout(site, monkeypatch):
    monkeypatch.setattr(bodies, "SILENCE_S_MAX", 0.2)
    async with site("own", ALL) as it:
        await (client := await it.client()).send(head(CHAT, b"{}") + b"{")
        assert (await client.read()).status == 408
