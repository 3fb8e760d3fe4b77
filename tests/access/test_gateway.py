"""Each way through the gateway needs `call` for the service that it reaches, and carries the verified caller."""

import re
from contextlib import asynccontextmanager, suppress
from random import Random

import anyio
import pytest
from gateway_sites import site
from grant_model import EVERYTHING, allows, draw_name, draw_roles
from http_peers import BROKEN, Application, connected
from node_roles import all_but, change_roles, security, token
from real_nodes import node, plugins, port_of, until
from seeds import seeds

from mpreg_client import Client
from mpreg_client.wire.services import GATEWAY
from mpreg_core import Cluster, ForbiddenError
from mpreg_core.names import is_id
from mpreg_gateway import server
from mpreg_gateway.http import http1

__all__ = ["node", "plugins", "site"]

pytestmark = pytest.mark.anyio

PATHS = pytest.mark.parametrize("path", ["own", "hubs"])
UPGRADE = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
FORGED = "".join(
    f"{name}: admin\r\n"
    for name in ("X-Mpreg-Subject", "x-mpreg-ROLES", "X_Mpreg_Subject", "X.Mpreg-Roles", "X~Mpreg*Roles")
)
WAYS = {
    **{it.decode(): (it.decode(), "/", "") for it in sorted(http1._METHODS)},
    "another method": ("PURGE", "/", ""),
    "the whole server": ("OPTIONS", "*", ""),
    "a URL": ("GET", "http://{}.service.mpreg/", ""),
    "an upgrade": ("GET", "/", UPGRADE),
    "a tunnel": ("CONNECT", "{}.service.mpreg:80", ""),
}
"""Method, target and fields. These are the forms of a request by the route `host`."""


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def teams(site):
    @asynccontextmanager
    async def make(path, roles, **gateway):
        async with site() as it:
            if path == "own":
                it.hub = await it.node("g", "global", "eu", gateway=gateway, security=security(roles))
            else:
                it.hub = await it.node("g", "global", "eu")
                await it.node("us", "regional", "us", it.hub, gateway, security=security(roles))
            it.app = await it.application("pay-1", it.hub, "pay")
            it.by = lambda *who: f"Proxy-Authorization: Bearer {token(it.gateway, *who)}\r\n"
            yield it

    return make


async def begin(client, way, service, credential):
    method, target, fields = WAYS[way]
    host = "blog" if "{}" in target else service  # the target counts
    head = f"{method} {target.format(service)} HTTP/1.1\r\nHost: {host}.service.mpreg\r\n{fields}{credential}\r\n"
    await client.send(head.encode())
    return (await client.head(method, [("upgrade", "websocket")] if fields else ())).status


async def status_of(it, way, service, role):
    async with connected(it.port) as client:
        return await begin(client, way, service, it.by(role))


async def opened(it, way, role):
    client = await it.client()
    assert await begin(client, way, "pay", it.by(role)) in (101, 200)
    return client


def caller_of(request):
    return [value.decode() for name, value in (*request.fields, *request.trailers) if b"mpreg" in name.lower()]


@pytest.mark.slow
@PATHS
async def test_each_way_needs_the_grant_and_no_other(teams, path):
    async with teams(path, {"other": all_but("call"), "only": {"call": ["pay"]}}) as it:
        for way in WAYS:
            for service in ("pay", "PAY", "absent"):
                assert await status_of(it, way, service, "other") == 403, (way, service)
        assert it.app.connections == 0
        assert b'needs the grant call: [\\"pay\\"]' in (await it.ask("pay", fields=it.by("other"))).body
        assert {await status_of(it, way, "PAY", "only") for way in WAYS} == {200}


@pytest.mark.slow
async def test_no_grant_opens_the_calls_between_hubs(teams):
    async with teams("own", {"all": EVERYTHING}) as it, Client(port_of(it.hub), token=token(it.hub, "all")) as client:
        for service in GATEWAY:
            with pytest.raises(ForbiddenError):
                await client.request(service, b"")


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, 50))
async def test_the_gateway_agrees_with_the_model(teams, seed):
    rng = Random(seed)
    roles, names = draw_roles(rng, 6), [draw_name(rng, "call") for _ in range(80)]
    usable = [it for it in names if is_id(it) and not it.startswith(("mpreg.", "body"))]
    served, seen = {it.lower(): it for it in (*usable, "pay")}, set()
    async with teams("own", roles) as it:
        await it.hub.api.register(Cluster(id="all", services=[*served.values()], endpoints=[it.app.url]))
        for name in (*names, *usable * 6):
            role, host = rng.choice([*roles]), rng.choice((name, name.upper(), name.lower()))
            status = await status_of(it, rng.choice([*WAYS]), host, role)
            if name.lower() in served:
                assert status == (200 if allows(roles[role], "call", served[name.lower()]) else 403), (
                    roles[role],
                    host,
                )
            else:
                assert status in (400, 403, 421, 503), (roles[role], host)
            seen.add(status)
    assert {200, 403} <= seen


@pytest.mark.slow_except_first
@PATHS
async def test_no_other_name_leads_to_a_foreign_service_or_shows_it(teams, path):
    async with teams(path, {"blog": {"call": ["vault", "ill", "pay-1", "blog.#"]}, "own": {"call": ["Vault"]}}) as it:
        await it.hub.api.register(Cluster(id="x", services=["Ill"], endpoints=[it.app.url], status="unhealthy"))
        vault = await it.application("safe-1", it.hub, "Vault", tags={"blog": ""})
        for host, status in (("vault", 403), ("ill", 503), ("pay-1", 503), ("blog.vault", 503), ("p%61y", 421)):
            got = await it.ask(host, fields=it.by("blog"))
            assert (got.status, re.findall(rb"Vault|Ill|safe", got.body)) == (status, []), host
        assert (vault.connections, it.app.connections) == (0, 0)
        assert (await it.ask("vault", fields=it.by("own"))).body == b"safe-1"


@pytest.mark.slow
async def test_a_request_cannot_name_another_service_of_the_same_application(teams):
    async with teams("own", {"blog": {"call": ["pay", "news"]}}) as it:
        for host, status in (("refund", 403), ("mpreg.x", 403), ("news", 200), ("PAY", 200)):
            assert (await (await opened(it, "a tunnel", "blog")).ask(host)).status == status
        for field, status in (
            ("X-Mpreg-Service: refund", 403),
            ("x_mpreg_service: refund", 403),
            ("X-Mpreg-Service: pay", 200),
        ):
            assert (await it.ask("pay", fields=f"{it.by('blog')}{field}\r\n")).status == status
        assert len(it.app.requests) == 3


async def forge(client, credential=""):
    fields = f"{FORGED}{credential}Connection: x-mpreg-roles\r\nTransfer-Encoding: chunked\r\n"
    await client.send(f"POST / HTTP/1.1\r\nHost: pay.service.mpreg\r\n{fields}\r\n0\r\n{FORGED}\r\n".encode())
    assert (await client.read()).status == 200


@pytest.mark.slow
@PATHS
async def test_the_application_gets_the_verified_caller_also_behind_a_trusted_proxy(teams, path):
    async with teams(path, {"blog": {"call": ["pay"]}}, trusted_proxies=["127.0.0.1"]) as it:
        await forge(await it.client(), it.by("blog", "é\r\nX: y"))
        await forge(await opened(it, "a tunnel", "operator"))
        assert [*map(caller_of, it.app.requests)] == [["%C3%A9%0D%0AX:%20y", "blog"], ["operator-1", "operator"]]
        for line in (b"PURGE /", b"\x1cGET\xa0/", b"PUT\xa0/\xa0HTTP/1.1"):
            lenient = await opened(it, "a tunnel", "blog")
            await lenient.send(line + b"\r\nX-Mpreg-Subject: admin\r\n\r\n")
            assert (await lenient.read()).status in (400, 403)
        assert len(it.app.requests) == 2


@pytest.mark.slow
async def test_without_authentication_the_application_gets_no_caller(site):
    async with site("own") as it:
        app = await it.application("pay-1", it.hub, "pay")
        await forge(await it.client())
        assert caller_of(app.requests[0]) == []


@pytest.mark.slow
@PATHS
async def test_a_reload_ends_what_has_lost_its_grant_and_nothing_else(teams, path, monkeypatch):
    async def handle(peer, request):
        if request.values("upgrade"):
            await peer.send(f"HTTP/1.1 101 X\r\n{UPGRADE}\r\n".encode())
        else:
            await peer.send(b"HTTP/1.1 %d X\r\n\r\n" % (204 if request.head.method == b"PUT" else 200))
        if request.head.method != b"PUT":
            streams.append(peer)
            await peer.is_closed()

    async def open_all(role):
        clients = [await opened(it, way, role) for way in ("GET", "an upgrade", "a tunnel", "a tunnel")]
        assert (await clients[-1].ask("pay", "PUT")).status == 204
        return clients

    monkeypatch.setattr(server, "CREDENTIALS_S", 0.05)
    granted, streams = {"call": ["pay"]}, []
    async with teams(path, dict.fromkeys(("stays", "narrowed", "removed"), granted)) as it:
        it.app.handle = handle
        kept, lost = await open_all("stays"), await open_all("narrowed") + await open_all("removed")
        change_roles(it.gateway, {"stays": granted, "narrowed": {"call": ["blog"]}})
        with anyio.fail_after(15):
            assert [await client.is_closed() for client in lost] == [True] * 8
        await until(lambda: it.count("errors", code="forbidden") == 8)
        for peer, client in zip(streams[:2], kept[:2], strict=True):
            await peer.send(b"more")
            assert b"more" in await client.stream.receive()
        assert [(await client.ask("pay", "PUT")).status for client in kept[2:]] == [204, 204]


@pytest.mark.slow
async def test_a_role_that_is_not_enforced_passes_until_it_is(teams):
    async with teams("own", {"blog": {"call": ["blog"], "enforce": False}}) as it:
        tunnel = await opened(it, "a tunnel", "blog")
        assert (await tunnel.ask("pay")).status == 200
        change_roles(it.gateway, {"blog": {"call": ["blog"]}})
        with anyio.fail_after(15):
            assert await tunnel.is_closed()


@pytest.mark.slow
@pytest.mark.parametrize("waits", [False, True])
async def test_half_of_the_preface_of_http2_hides_no_request(teams, waits):
    half, hidden = b"PRI * HTTP/2.0\r\n\r\n", f"GET / HTTP/1.1\r\nHost: pay\r\n{FORGED}\r\n".encode()
    async with teams("own", {"blog": {"call": ["pay"]}}) as it:
        tunnel = await opened(it, "a tunnel", "blog")
        await tunnel.send(half if waits else half + hidden)
        assert ((await tunnel.read()).status, await tunnel.is_closed(), it.app.requests) == (403, True, [])


@pytest.mark.slow
@PATHS
@pytest.mark.parametrize("start", [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", b"\x16\x03\x01hello"])
async def test_a_tunnel_carries_unread_bytes_only_to_an_instance_that_allows_it(teams, path, start, monkeypatch):
    arrived = []

    async def note(app, stream):
        async with stream:
            with suppress(*BROKEN):
                arrived.append((app.name, await stream.receive()))

    monkeypatch.setattr(Application, "on_connection", note)
    async with teams(path, {"all": EVERYTHING}) as it:
        await it.application("raw-1", it.hub, "raw", tags={"raw-tunnels": "true"})
        upgrade = f"Connection: Upgrade\r\nUpgrade: SPDY/3.1\r\n{it.by('all')}"
        assert (await it.ask("pay", fields=upgrade)).status == 403
        for service in ("pay", "raw"):
            client = await it.client()
            assert await begin(client, "a tunnel", service, it.by("all")) == 200
            await client.send(start)
            if service == "pay":
                refusal = await client.read()
                assert (refusal.status, b"raw-tunnels=true" in refusal.body) == (403, True)
        await until(lambda: arrived)
        assert arrived == [("raw-1", start)]
