"""The gateway follows the node's rules: bad input, tokens, audit, networks, bounds and health."""

import errno
import json
import ssl
import subprocess
import sys
import time
from base64 import b64encode
from contextlib import AsyncExitStack
from functools import partial
from random import Random

import anyio
import h11
import pytest
from anyio.streams.tls import TLSListener
from certificates import Files
from http_peers import BROKEN, Peer, connected, response
from real_nodes import port_of, until
from seeds import seeds

from mpreg_client import Client
from mpreg_core import ForbiddenError, InvalidInputError
from mpreg_gateway import server
from mpreg_gateway.http.refusal import STATUS_OF
from mpreg_gateway.tunnels.calls import Open, TunnelState, Watch, ask, encode
from mpreg_node import ConfigProblems
from mpreg_recorder import ring
from mpreg_recorder.recording import read
from mpreg_recorder.redaction import redact
from mpreg_recorder.replay import Replay

pytestmark = pytest.mark.anyio

SECRET = "a-secret-that-is-long-enough-for-a-test-0123456789"
HOST = b"Host: web.service.mpreg\r\n"
POST = b"POST / HTTP/1.1\r\n" + HOST
HIDDEN = b"GET /hidden HTTP/1.1\r\n" + HOST + b"\r\n"
TE = b"Transfer-Encoding: chunked\r\n"
FRAMINGS = [
    b"Content-Length: 5\r\n" + TE,
    TE + b"Content-Length: 5\r\n",
    b"Content-Length: 5\r\nContent-Length: 0\r\n",
    b"Content-Length: 5, 5\r\n",
    b"Content-Length: +5\r\n",
    b"Content-Length: -5\r\n",
    b"Content-Length: 0x5\r\n",
    b"Content-Length: 99999999999999999999\r\n",
    b"Content-Length : 5\r\n",
    TE + TE,
    b"Transfer-Encoding: gzip, chunked\r\n",
    b"Transfer-Encoding: chunked, identity\r\n",
    b"Transfer-Encoding: xchunked\r\n",
    b"Transfer-Encoding:\r\nContent-Length: 5\r\n",
    b"Transfer-Encoding : chunked\r\n",
    b"Transfer-Encoding:\x0bchunked\r\n",
    b"Transfer-Encoding:\r\n chunked\r\n",
    b"X: a\r\n " + TE,
    b"X: a\n" + TE,
    b"X: a\r" + TE,
    b"X: a\0b\r\n",
    HOST,
]
BAD_CHUNKS = [b"0x1\r\na\r\n", b"-1\r\n", b"1\na\r\n", b"1\r\nab\r\n", b"1;a\nb\r\na\r\n", b"f" * 17 + b"\r\n"]
REFUSED = [
    *((POST + fields + b"\r\n0\r\n\r\n", "malformed") for fields in FRAMINGS),
    *((POST + TE + b"\r\n" + chunk + b"0\r\n\r\n", "malformed") for chunk in BAD_CHUNKS),
    (b"POST / HTTP/1.0\r\n" + HOST + TE + b"\r\n0\r\n\r\n", "malformed"),
    (b"GET / HTTP/1.1\r\n\r\n", "malformed"),
    (b"GET / HTTP/1.1\nHost: web.service.mpreg\n\n", "malformed"),
    (b"GET /a b HTTP/1.1\r\n" + HOST + b"\r\n", "malformed"),
    (b"GET /\r\n" + HOST + b"\r\n", "malformed"),
    (b"GET * HTTP/1.1\r\n" + HOST + b"\r\n", "malformed"),
    (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "malformed"),
    (b"\x16\x03\x01\x02\x00\x01", "malformed"),
    (POST + b"X: " + b"a" * 70_000 + b"\r\n\r\n", "head_too_large"),
    (b"CONNECT 127.0.0.1:1 HTTP/1.1\r\n" + HOST + b"\r\n", "wrong_host"),
    (b"GET http://127.0.0.1:1/ HTTP/1.1\r\n" + HOST + b"\r\n", "wrong_host"),
    (b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", "wrong_host"),
    (b"GET / HTTP/1.1\r\nHost: mpreg.echo.service.mpreg\r\n\r\n", "wrong_host"),
]


def errors(it):
    return sum(it.count("errors", code=code) for code in STATUS_OF)


@pytest.mark.slow
async def test_smuggling_and_other_malformed_requests_are_refused_and_counted(site):
    async with site("own") as it:
        for raw, code in REFUSED:
            async with connected(it.port) as client:
                await client.send(raw + HIDDEN)
                got = await client.read()
                assert (got.status, got.values("x-mpreg-error")) == (STATUS_OF[code], [code]), raw[:100]
                assert await client.is_closed(), raw[:100]
        assert it.app.requests == []
        await until(lambda: errors(it) == len(REFUSED))
        assert it.count("errors", code="wrong_host") == 4


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(2, 50))
async def test_a_mutated_request_is_refused_and_counted_or_arrives_well_formed(site, seed, caplog):
    rng, refused = Random(seed), 0
    valid = [POST + b"Content-Length: 5\r\n\r\nhello", POST + TE + b"\r\n2\r\nhi\r\n0\r\nX: y\r\n\r\n", HIDDEN]
    async with site("own", gateway={"idle_timeout": 0.05}) as it:
        for _ in range(100):
            raw = bytearray(rng.choice(valid))
            for _ in range(rng.randint(1, 3)):
                at = rng.randrange(len(raw))
                raw[at : at + rng.randint(0, 2)] = rng.choice(
                    [rng.randbytes(1), b"\r\n", b"\n", b" ", b":", b"\0", b""]
                )
            async with connected(it.port) as client:
                await client.send(bytes(raw) + b"\r\n\r\nGET / HTTP/1.1\r\nHost: end\r\n\r\n")
                try:
                    while True:
                        got = await client.read()
                        assert got.status == 200 or 400 <= got.status <= 501 or got.status == 503, bytes(raw)
                        refused += got.status != 200
                except BROKEN:
                    pass
        assert refused >= 100
        await until(lambda: errors(it) == refused)
        assert ((await it.ask()).status, it.gateway.api.health().status) == (200, "healthy")
        assert "the gateway failed" not in caplog.text


async def test_mpregs_token_never_passes_and_the_applications_own_does(site, tmp_path):
    audit, security = tmp_path / "audit.log", {"authentication": {"secret_key": SECRET}}
    async with site("own", security=security, options={"admin-http": {"audit_file": str(audit)}}) as it:
        issue = it.gateway.api.plan.authenticator.issue
        token, viewer = (issue(role, role, int(time.time()), 600) for role in ("operator", "viewer"))
        basic = b64encode(f"mpreg:{token}".encode()).decode()
        for proxy, own, status, passed in [
            ("", "", 401, None),
            ("", "Bearer app", 401, None),
            ("Bearer forged", f"Bearer {token}", 401, None),
            (f"Bearer {viewer}", "", 403, None),
            (f"Bearer {token}", "Bearer app", 200, ["Bearer app"]),
            (f"Basic {basic}", "Basic YTpi", 200, ["Basic YTpi"]),
            ("", f"Bearer {token}", 200, []),
            (f"Bearer {token}", f"bearer  {viewer}", 200, []),
        ]:
            it.app.requests.clear()
            given = {"Proxy-Authorization": proxy, "Authorization": own}
            fields = "".join(f"{name}: {value}\r\n" for name, value in given.items() if value)
            assert (await it.ask("web", "POST", "/pay?card=1", fields)).status == status
            assert [each.values("authorization") for each in it.app.requests] == [passed] * (status == 200)
            assert not any(each.values("proxy-authorization") for each in it.app.requests)
        got = await it.ask(target="http://web.service.mpreg/")
        assert (got.status, got.values("proxy-authenticate")) == (407, ['Basic realm="mpreg"'])
    lines = [json.loads(line) for line in audit.read_text().splitlines()]
    assert [(line["status"], line["who"]) for line in lines] == [
        *[(401, "")] * 3, (403, "viewer"), *[(200, "operator")] * 4, (407, ""),
    ]  # fmt: skip
    assert lines[4]["path"] == "http://web.service.mpreg/pay"


@pytest.mark.slow
async def test_a_revoked_certificate_ends_its_open_response_and_one_of_other_software_does_not(site, tmp_path):
    async def hold(peer, request):
        await peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\n")
        await goes_on.wait()
        await peer.send(b"rest")

    async def begin(certificate, fields=""):
        context = ssl.create_default_context(cafile=files.ca)
        context.load_cert_chain(*certificate)
        stream = await anyio.connect_tcp("127.0.0.1", it.port, ssl_context=context, tls_standard_compatible=False)
        peer = Peer(await stack.enter_async_context(stream), h11.CLIENT)
        await peer.send(b"GET / HTTP/1.1\r\n" + HOST + fields.encode() + b"\r\n")
        assert (await peer.head()).status == 200
        return peer

    files, goes_on = Files(tmp_path / "certificates"), anyio.Event()
    security = files.security("g", authentication={"secret_key": SECRET})
    async with site("own", security=security, options={"admin-http": {"tls": True}}) as it, AsyncExitStack() as stack:
        it.app.handle, token = hold, it.hub.api.plan.authenticator.issue("ann", "operator", int(time.time()), 600)
        other = await begin(files.named("mesh", "spiffe://mesh/web"), f"Authorization: Bearer {token}\r\n")
        bill = await begin(files.client("bill", "operator"))
        it.hub.api.plan.tls.revoked_owners = {"client bill": int(time.time() * 1000)}
        assert await bill.is_closed()
        goes_on.set()
        assert await other.part() == b"rest"


async def test_tls_on_the_port_and_to_the_application(site, tmp_path, monkeypatch):
    files = Files(tmp_path / "certificates")
    cert, key = files.node("g")
    security = {"tls_enabled": True, "cert_file": cert, "key_file": key, "ca_file": files.ca}
    security["authentication"] = {"secret_key": SECRET}
    monkeypatch.setenv("SSL_CERT_FILE", files.ca)
    own = ssl.create_default_context(cafile=files.ca)
    own.load_cert_chain(*files.client("bill", "operator"))
    async with site("own", security=security, options={"admin-http": {"tls": True}}) as it:
        for name, issuer in (("trusted", files), ("untrusted", Files(tmp_path / "others"))):
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(*issuer.node("app"))
            wrap = partial(TLSListener, ssl_context=context, standard_compatible=False)
            app = await it.application(name, it.hub, name, wrap=wrap)
            stream = await anyio.connect_tcp("127.0.0.1", it.port, ssl_context=own, tls_standard_compatible=False)
            async with stream:
                got = await Peer(stream, h11.CLIENT).ask(
                    name, "PUT", "/", "Authorization: Bearer app\r\n", b"x" * 300_000
                )
            if name == "trusted":
                (request,) = app.requests
                assert (got.status, len(request.body), request.values("authorization")) == (
                    200,
                    300_000,
                    ["Bearer app"],
                )
                assert "proto=https" in request.values("forwarded")[0]
        assert (got.status, b"certificate verify failed" in got.body) == (502, True)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_the_networks_of_the_instances_hub_hold_on_every_path(site, path):
    async with site(path, hubs={"application_networks": ["192.0.2.0/24"]}) as it:
        got = await it.ask()
        assert (got.status, b"hubs.application_networks" in got.body, it.app.connections) == (502, True, 0)


@pytest.mark.slow
async def test_a_tunnel_leads_to_a_registered_instance_and_belongs_to_its_node(site):
    async with site("hubs") as it:

        async def call(node, message):
            return await ask(node.api.feature("gateway").access, "g", "mpreg.gateway.tunnel", message, TunnelState, 5)

        assert (await call(it.gateway, Open("web", it.app.url, 1, False, "t"))).error == "is no longer registered"
        tunnel = (await call(it.gateway, Open("web", "web-1", 1, False, "t"))).tunnel
        assert await call(it.gateway, Watch(tunnel, wants_room=True)) == TunnelState()
        assert (await call(it.hub, Watch(tunnel, wants_room=True))).error == "the other node has closed the tunnel"
        for name, why in ((tunnel, "expected a new name"), ("", "expected a call of a gateway")):
            with pytest.raises(InvalidInputError, match=why):
                await call(it.gateway, Open("web", "web-1", 1, False, name))
        async with Client(port_of(it.hub)) as client:
            with pytest.raises(ForbiddenError):
                await client.request("mpreg.gateway.tunnel", encode(Open("web", "web-1", 1, False, "t")), target="g")


@pytest.mark.slow
@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_a_recording_replays_exactly_and_is_not_filled_by_bodies(site, path):
    async with site(path) as it:
        other = await it.application("web-2", it.hub)
        other.status, client = 500, await it.client()
        for seed in range(40):
            await client.ask(method="POST", body=Random(seed).randbytes(50_000))
        for each in {it.gateway, it.hub}:
            lines = [line async for line in each.api.feature("recorder").recording()]
            recording = read(lines)
            replay = Replay(recording.frozen)
            replay.run(recording.segments)
            assert (replay.differs_ns, sum(map(len, lines)) < 500_000) == (None, True)


async def test_no_recording_has_the_relayed_headers(site, monkeypatch):
    async def set_cookie(peer, request):
        await peer.send(response(200, b"PLANTED", "Set-Cookie: PLANTED\r\n"))

    async def recording_of(each):
        return read([line async for line in each.api.feature("recorder").recording()])

    def log_of(recording):
        return b"".join(segment.entries for segment in recording.segments)

    async with site("hubs") as it:
        it.app.handle = set_cookie
        assert (await it.ask(fields="Authorization: PLANTED\r\nCookie: PLANTED\r\n")).body == b"PLANTED"
        for each in (it.gateway, it.hub):
            recording = await recording_of(each)
            replay = Replay(recording.frozen)
            replay.run(recording.segments)
            assert (b"PLANTED" in log_of(recording), replay.differs_ns) == (False, None)
        monkeypatch.setattr(ring, "zero_entries", lambda entries: entries)  # redaction does not rely on it
        for each in (it.gateway, it.hub):
            recording = await recording_of(each)
            copy = redact(recording, b"a secret").recording
            assert (b"PLANTED" in log_of(recording), b"PLANTED" in copy.frozen + log_of(copy)) == (True, False)


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_connections_and_slow_clients_are_bounded(site, monkeypatch):
    monkeypatch.setattr(server, "connections_max", lambda at_most: 2)
    async with site("own") as it:
        with monkeypatch.context() as patch:
            patch.setattr(server, "HEAD_S", 0.1)
            async with connected(it.port) as slow:
                await slow.send(POST)
                assert (await slow.read()).status == 408
        it.app.handle = lambda peer, request: anyio.sleep_forever()
        idle = await it.client()
        for number in (1, 2):
            await (await it.client()).send(HIDDEN)
            await until(lambda number=number: len(it.app.requests) == number)
        assert await idle.is_closed()
        assert (await (await it.client()).read()).values("x-mpreg-error") == ["overloaded"]
        await until(lambda: it.count("connections_dropped") and it.count("errors", code="overloaded"))


@pytest.mark.slow
async def test_a_listener_that_died_shows_in_the_health_until_it_is_back(site, monkeypatch):
    def break_down(self, connection, peer):
        connection.close()
        raise OSError(errno.EBADF, "bad file descriptor")

    async with site("own") as it:
        assert it.gateway.api.health().checks["gateway"].details == {"listening": f"127.0.0.1:{it.port}"}
        monkeypatch.setattr(server.Server, "_admit", break_down)
        await it.client()
        await until(lambda: it.gateway.api.health().status == "unhealthy")
        await until(lambda: it.gateway.api.health().checks["gateway"].status == "healthy")


async def test_without_authentication_it_stays_on_loopback(site):
    async with site() as it:
        with pytest.raises(ConfigProblems, match=r"gateway\.host: expected a loopback address"):
            await it.node("g", "global", "eu", gateway={"host": "0.0.0.0"})


@pytest.mark.slow
def test_a_node_without_the_port_imports_none_of_the_proxy():
    code = (
        "import sys, mpreg_gateway.plugin as it; it.mpreg_services(); it.mpreg_features();"
        "print(*sorted(name for name in sys.modules if name.startswith(('mpreg_gateway.', 'httptools', 'mpreg_app'))))"
    )
    names = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert names == [f"mpreg_gateway.{name}" for name in ("api", "counters", "options", "plugin")]
