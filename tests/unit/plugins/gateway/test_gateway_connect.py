"""`CONNECT` leads to an instance of its service and to nothing else, under the rules of all requests."""

import json
import socket
import ssl
import struct
import time
from contextlib import suppress
from functools import partial
from random import Random

import anyio
import h11
import pytest
from anyio.streams.tls import TLSListener, TLSStream
from certificates import Files
from http_peers import BROKEN, Application, Peer
from real_nodes import until

from mpreg_gateway import server
from mpreg_gateway.http import relay
from mpreg_node.security.jwt import LEEWAY_S

pytestmark = pytest.mark.anyio

PATHS = pytest.mark.parametrize("path", ["own", "hubs"])
UPGRADE = b"Connection: Upgrade\r\nUpgrade: chat\r\n\r\n"


async def connect(it, service="web", fields="", early=b"", status=200):
    client = await it.client()
    await client.send(f"CONNECT {service}.service.mpreg:1 HTTP/1.0\r\n{fields}\r\n".encode() + early)
    assert (await client.head("CONNECT")).status == status
    return client


async def rest(client):
    return client.rest + b"".join([data async for data in client.stream])


def reset(stream):
    stream.extra(anyio.abc.SocketAttribute.raw_socket).setsockopt(
        socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
    )
    if hasattr(stream, "_transport"):  # asyncio would send an end first
        stream._transport.abort()


@pytest.fixture
def echoing(monkeypatch):
    """Applications echo bytes, and end with their name. `greeter` speaks first. The word `reset` resets."""

    async def echo(app, stream):
        app.open += 1
        with suppress(*BROKEN):
            async with stream:
                if app.name == "greeter":
                    await stream.send(b"!")
                async for data in stream:
                    if data == b"reset":
                        reset(stream)
                        return
                    await stream.send(data)
                await stream.send(app.name.encode())
        app.open -= 1

    monkeypatch.setattr(Application, "on_connection", echo)


@pytest.mark.slow_except_first
@PATHS
async def test_bytes_pass_with_early_data_half_close_and_reset_whoever_speaks_first(site, path, echoing):
    async def upload(client, data):
        await client.send(data)
        await client.stream.send_eof()

    async with site(path) as it:
        for data in (b"x" * 200_000, Random(1).randbytes(1_000_000), b"\r\nGET / HTTP/1.1\r\n\r\n"):
            client = await connect(it, early=b"\r\nearly")
            it.tasks.start_soon(upload, client, data)
            assert await rest(client) == b"\r\nearly" + data + b"web-1"
        await until(lambda: not it.app.open and not it.gateway.api.remaining().requests)
        await it.application("greeter", it.hub, "mail_out")
        client = await connect(it, "mail_out")
        assert (client.rest or await client.stream.receive()) == b"!"
        await client.send(b"reset")
        with pytest.raises(anyio.BrokenResourceError):
            await client.stream.receive()


@pytest.mark.slow
@PATHS
@pytest.mark.parametrize("kind", ["connect", "upgrade"])
@pytest.mark.parametrize("by", ["the instance", "the client", "the instance after its response"])
async def test_a_reset_tunnel_is_a_failure_only_if_its_instance_has_not_responded(site, path, kind, by, monkeypatch):
    async def serve(app, stream):
        with suppress(*BROKEN):
            async with stream:
                await stream.receive()
                await stream.send(b"HTTP/1.1 101 X\r\nConnection: Upgrade\r\nUpgrade: chat\r\n\r\n")
                if await stream.receive() and app.name == "web-1":
                    if "response" in by:
                        await stream.send(b"bye")
                        await anyio.sleep(0.02)  # a reset may overtake it
                    reset(stream)

    async def use_tunnel():
        if kind == "connect":
            client = await connect(it, early=b"\0\n")
        else:
            client = await it.client()
            await client.send(b"GET / HTTP/1.1\r\nHost: web.service.mpreg\r\n" + UPGRADE)
        received = client.rest
        while b"chat" not in received:
            received += await client.stream.receive()
        with suppress(*BROKEN):
            if by == "the client":
                reset(client.stream)
            else:
                await client.send(b"go")
                await rest(client)
        await client.stream.aclose()
        await until(lambda: not it.gateway.api.feature("gateway").in_flight)

    monkeypatch.setattr(Application, "on_connection", serve)
    async with site(path) as it:
        await it.application("web-2", it.hub)
        for _ in range(300 if by == "the instance" else 30):
            if not it.ejections():
                await use_tunnel()
        assert bool(it.ejections()) == (by == "the instance")
        await until(lambda: bool(it.count("responses_cut_off")) == (by == "the instance"))


@pytest.mark.slow
@PATHS
async def test_tunnels_are_balanced_and_avoid_a_dead_instance(site, path, echoing):
    async def instance():
        client = await connect(it)
        await client.stream.send_eof()
        return await rest(client)

    async with site(path) as it:
        other, seen = await it.application("web-2", it.hub), set()
        while seen != {b"web-1", b"web-2"}:
            seen.add(await instance())
        other.scope.cancel()
        await until(lambda: not other.url)
        assert {await instance() for _ in range(6)} == {b"web-1"}
        await connect(it, "nothing", status=503)
        await connect(it, "mpreg.echo", status=421)


@pytest.mark.slow_except_first
@PATHS
async def test_http_in_a_tunnel_cannot_choose_its_address_service_or_base_url(site, path):
    raw = b"\r\nPURGE /a HTTP/1.1\r\nHost: based.service.mpreg\r\nX-Forwarded-For: forged\r\n\r\n"
    async with site(path) as it:
        based = await it.application("based-1", it.hub, "based", path="/v1")
        for cut in (1, 4, 10, 20, 30):
            client = await connect(it, early=raw[:cut])
            await client.send(raw[cut:] + raw)
            assert [(await client.read()).body for _ in range(2)] == [b"web-1"] * 2
        assert [each.values("x-forwarded-for") for each in it.app.requests] == [["127.0.0.1"]] * 10
        assert (await client.ask(method="CONNECT", target="based.service.mpreg:80")).status == 501
        assert (await (await connect(it, "based", early=b"PRI * HTTP/2.0\r\n\r\n")).read()).status == 403
        await (await connect(it, "based")).ask(target="/a")
        assert [each.head.target for each in based.requests] == [b"/v1/a"]


@pytest.mark.slow
async def test_a_line_that_a_lenient_server_takes_for_http_carries_no_forwarded_header(site, echoing, monkeypatch):
    monkeypatch.setattr(relay, "HEAD_BYTES_MAX", 100)
    async with site("own") as it:
        for line in (b"PURGE /\r\n", b"GET *\n", b"OPTIONS * RTSP/1.0\n", b"SOURCE / ICE/1.0\n", b"x /" + b"a" * 100):
            client = await connect(it)
            for part in (line, b"\r\nCSeq: 1\r\n\r\nGET / HTTP/1.1\r\nX-Forw"):
                await client.send(part)
                echoed = b""
                while echoed != part:
                    echoed += await client.stream.receive()
            await client.send(b"arded-For: forged\r\n\r\n")
            with pytest.raises(anyio.BrokenResourceError):
                await client.stream.receive()
        client = await connect(it)
        await client.send(b"PURGE /\nx-real-ip: forged\n\n")
        with pytest.raises(anyio.BrokenResourceError):
            await client.stream.receive()


async def test_the_first_request_takes_the_tunnels_slot_and_no_slot_is_lost(site, monkeypatch):
    async with site("own") as it:
        app = await it.application("one-1", it.hub, "one", concurrency=1)
        await connect(it, "one")  # it stays silent
        assert (await it.ask("one")).status == 200
        monkeypatch.setattr(relay, "FIRST_REQUEST_S", 60)
        assert (await (await connect(it, "one", early=b"GET / HTTP/1.1\r\n\r\n")).read()).status == 400
        await (await connect(it, "one", early=b"GET / HT")).stream.aclose()
        assert (await (await connect(it, "one")).ask()).body == b"one-1"
        app.handle = lambda peer, request: anyio.sleep_forever()
        await connect(it, "one", early=b"GET / HTTP/1.0\r\n\r\n")
        await until(lambda: len(app.requests) == 2)
        await connect(it, "one", "X-Mpreg-Timeout-Ms: 100\r\n", status=503)


@pytest.mark.slow
@PATHS
async def test_an_https_instance_gets_the_clients_tls_or_else_the_gateways(site, path, tmp_path, monkeypatch):
    files, context = Files(tmp_path / "certificates"), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*files.node("app"))
    monkeypatch.setenv("SSL_CERT_FILE", files.ca)
    async with site(path) as it:
        await it.application(
            "safe-1", it.hub, "safe", wrap=partial(TLSListener, ssl_context=context, standard_compatible=False)
        )
        secured = await TLSStream.wrap((await connect(it, "safe")).stream, hostname="127.0.0.1")
        for client in (Peer(secured, h11.CLIENT), await connect(it, "safe")):
            assert (await client.ask()).body == b"safe-1"


@pytest.mark.slow
async def test_a_tunnel_needs_an_operator_for_as_long_as_it_lasts(site, tmp_path):
    audit, revoked = tmp_path / "audit.log", tmp_path / "revoked"
    revoked.write_text("\n")
    security = {"authentication": {"secret_key": "0123456789abcdef" * 3, "revoked_file": str(revoked)}}
    async with site("own", security=security, options={"admin-http": {"audit_file": str(audit)}}) as it:
        await it.hub.api.set_tags("web-1", {"raw-tunnels": "true"})
        issue = it.gateway.api.plan.authenticator.issue
        token, viewer = (
            f"Authorization: Bearer {issue(role, role, int(time.time()), 600)}\r\n" for role in ("operator", "viewer")
        )
        await connect(it, status=407)
        await connect(it, fields=f"Proxy-{viewer}", status=403)
        assert not it.app.connections
        expiring = issue("brief", "operator", int(time.time()) - LEEWAY_S, 3)
        assert await (await connect(it, fields=f"Proxy-Authorization: Bearer {expiring}\r\n")).is_closed()
        silent, http = [await connect(it, fields=f"Proxy-{token}") for _ in range(2)]
        assert (await http.ask("other", "POST", "/pay", token)).status == 200
        assert it.app.requests[0].values("authorization") == []
        revoked.write_text("sub operator\n")
        assert (await silent.is_closed(), (await http.ask()).status) == (True, 401)
    lines = {(it["method"], it["path"], it["who"]) for it in map(json.loads, audit.read_text().splitlines())}
    assert lines >= {
        ("CONNECT", "web.service.mpreg:1", "operator"),
        ("POST", "http://web.service.mpreg:1/pay", "operator"),
    }


@pytest.mark.slow
async def test_tunnels_keep_the_networks_the_idle_timeout_and_the_limit_of_connections(site, monkeypatch):
    async with site("hubs", hubs={"application_networks": ["192.0.2.0/24"]}) as it:
        await connect(it, status=502)
    async with site("own", gateway={"idle_timeout": 0.1}) as it:
        assert await (await connect(it)).is_closed()
        await until(lambda: not it.app.open)
    monkeypatch.setattr(server, "connections_max", lambda at_most: 1)
    async with site("own") as it:
        await connect(it)
        assert (await (await it.client()).read()).values("x-mpreg-error") == ["overloaded"]
