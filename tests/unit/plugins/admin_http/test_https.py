"""The API over HTTPS: with the node's certificate, renewed without a restart, and for clients that show their own."""

import os
import shutil
import ssl
import weakref
from asyncio.sslproto import SSLProtocol
from pathlib import Path

import anyio
import httpx2
import pytest
from msgspec import structs
from real_nodes import anyio_backend  # noqa: F401  # a fixture

from mpreg_admin_http import bounds
from mpreg_admin_http.asgi.exposure import refuse_plan
from mpreg_admin_http.options import AdminHttpOptions
from mpreg_admin_http.server.protocol import HttpConnection
from mpreg_core import ConfigError, Endpoint, ServicePlan
from mpreg_core.errors import UnauthenticatedError
from mpreg_node.config.load import read_config
from mpreg_node.security.certificates import certificates_of, renew

pytestmark = pytest.mark.anyio


class Nobody:
    """Knows no token."""

    def identify(self, token, wall_ms):
        raise UnauthenticatedError("expected a token")

    def is_revoked(self, identity, wall_ms):
        return identity.subject == "thief"


@pytest.fixture
def authenticator():
    return Nobody()


@pytest.fixture
def config(files, tmp_path):
    """A node with its own copies of the files."""
    cert, key = (shutil.copy(path, tmp_path) for path in files.node("a"))
    security = {"tls_enabled": True, "cert_file": cert, "key_file": key, "ca_file": files.ca}
    config, problems = read_config(data={"node": {"id": "a"}, "security": security}, env={})
    assert not problems
    return config


def client_of(endpoint, files, certificate=()):
    context = ssl.create_default_context(cafile=files.ca)
    if certificate:
        context.load_cert_chain(*certificate)
    return httpx2.AsyncClient(
        base_url=f"https://localhost:{endpoint.port}", trust_env=False, verify=context, timeout=10
    )


@pytest.mark.slow
@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("has_tls", [False, True])
@pytest.mark.parametrize("authenticator", [None])
@pytest.mark.parametrize(
    ("head", "status"),
    [
        ("GET /livez HTTP/1.1", 200),
        ("GET /livez HTTP/1.0", 200),
        ("GET /api/events HTTP/1.1", 200),
        ("?", 400),
        ("POST /api/messages HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\nno chunk", 400),
    ],
)
async def test_a_connection_that_has_ended_takes_no_memory(
    node, service, files, config, monkeypatch, anyio_backend_name, has_tls, head, status
):
    if anyio_backend_name == "trio":
        pytest.skip("its connections are hypercorn's")
    held, made = weakref.WeakSet(), HttpConnection.connection_made

    def note(connection, transport):
        held.update([connection, transport.get_extra_info("ssl_object") or connection])
        made(connection, transport)

    monkeypatch.setattr(HttpConnection, "connection_made", note)
    secured = {"ssl_context": ssl.create_default_context(cafile=files.ca), "tls_standard_compatible": False}
    async with service(node, **({"tls": certificates_of(config)} if has_tls else {})) as running:
        async with await anyio.connect_tcp("localhost", running.http.port, **(secured if has_tls else {})) as stream:
            await stream.send(f"{head}\r\nhost: localhost\r\n\r\n".encode())
            assert (await stream.receive()).startswith(b"HTTP/1.1 %d" % status)
        with anyio.fail_after(5):
            while held:
                await anyio.lowlevel.checkpoint()


@pytest.mark.slow_except_first
@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("anyio_backend", [("asyncio", {})], ids=["asyncio"])
@pytest.mark.parametrize("sent", [b"\x16", b"\x16GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\x02\x00half"])
async def test_a_handshake_that_failed_takes_no_memory(node, service, config, monkeypatch, sent):
    """asyncio has a buffer of 256 KB for each."""
    made, begin = [], SSLProtocol.connection_made

    def note(protocol, transport):
        made.append(weakref.ref(protocol))
        begin(protocol, transport)

    monkeypatch.setattr(SSLProtocol, "connection_made", note)
    async with service(node, tls=certificates_of(config)) as running:
        async with await anyio.connect_tcp(*running.http) as stream:
            await stream.send(sent)
        with anyio.fail_after(5):
            while not made or made[0]() is not None:
                await anyio.lowlevel.checkpoint()


@pytest.mark.slow
async def test_both_ports_speak_https_and_plain_http_to_their_own_machine(node, service, files, config):
    async with service(node, tls=certificates_of(config)) as running:
        for endpoint, path, status in ((running.http, "/livez", 200), (running.metrics, "/metrics", 401)):
            async with client_of(endpoint, files) as client:
                assert (await client.get(path)).status_code == status
            async with httpx2.AsyncClient(trust_env=False) as client:
                assert (await client.get(f"http://{endpoint}{path}")).status_code == status


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "role", "status"), [("bill", "viewer", 200), ("bill", "operator", 200), ("thief", "viewer", 401)]
)
async def test_a_client_may_show_a_certificate_instead_of_a_token(node, service, files, config, name, role, status):
    async with (
        service(node, tls=certificates_of(config)) as running,
        client_of(running.http, files, files.client(name, role)) as client,
    ):
        assert (await client.get("/api/status")).status_code == status
        may_write = (await client.put("/api/state/k", json={"value": 1})).status_code
        assert may_write == (401 if status == 401 else 200 if role == "operator" else 403)
        assert (await client.get("/api/status", headers={"authorization": "Bearer x"})).status_code == 401


@pytest.mark.slow
async def test_the_certificate_of_a_node_opens_nothing(node, service, files, config):
    async with (
        service(node, tls=certificates_of(config)) as running,
        client_of(running.http, files, files.node("b")) as client,
    ):
        assert (await client.get("/api/status")).status_code == 401


@pytest.mark.slow
async def test_a_renewed_certificate_is_shown_without_a_restart(node, service, files, config):
    tls = certificates_of(config)

    async def shown(port):
        context = ssl.create_default_context(cafile=files.ca)
        async with await anyio.connect_tcp("localhost", port, ssl_context=context, tls_standard_compatible=False) as it:
            return it.extra(anyio.streams.tls.TLSAttribute.peer_certificate)["serialNumber"]

    async with service(node, tls=tls) as running:
        before = await shown(running.http.port)
        for source, target in zip(
            files.renewed("a"), (config.security.cert_file, config.security.key_file), strict=True
        ):
            shutil.copy(source, target)
            os.utime(target)
        renew(tls, config)
        assert await shown(running.http.port) != before


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_an_authority_that_counts_no_more_opens_nothing_on_an_open_connection(
    node, service, files, others, config, tmp_path, monkeypatch
):
    monkeypatch.setattr("mpreg_admin_http.asgi.sse.GRANTS_CHECK_S", 0.02)
    both = tmp_path / "both.pem"
    both.write_text(Path(files.ca).read_text() + Path(others.ca).read_text())
    config = structs.replace(config, security=structs.replace(config.security, ca_file=str(both)))
    tls = certificates_of(config)
    async with (
        service(node, tls=tls) as running,
        client_of(running.http, files, others.client("bill", "viewer")) as client,
    ):
        assert (await client.get("/api/status")).status_code == 200
        async with client.stream("GET", "/api/state/k/watch") as stream:
            shutil.copy(files.ca, both)
            renew(tls, config)
            with anyio.fail_after(5):
                assert "was revoked" in [text async for text in stream.aiter_text()][-1]
        assert (await client.get("/api/status")).status_code == 403


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_who_does_not_finish_the_handshake_gives_the_place_back(node, service, config, monkeypatch):
    monkeypatch.setattr(bounds, "HEAD_S", 0.2)
    async with service(node, tls=certificates_of(config)) as running, await anyio.connect_tcp(*running.http) as silent:
        with anyio.fail_after(5), pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
            await silent.receive()


def test_https_needs_the_certificate_of_the_node():
    here = Endpoint("127.0.0.1", 8080)
    for enabled in (True, False):
        config = {"security": {"tls_enabled": enabled}}
        plan = ServicePlan(http=here, metrics=None, config=config, authenticated=True, backend="asyncio")
        if enabled:
            refuse_plan(plan, AdminHttpOptions(tls=True))
        else:
            with pytest.raises(ConfigError, match=r"admin-http\.tls: expected security\.tls_enabled"):
                refuse_plan(plan, AdminHttpOptions(tls=True))


@pytest.mark.slow
async def test_a_stream_says_that_its_certificate_was_revoked(node, service, files, config, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.asgi.sse.GRANTS_CHECK_S", 0.05)
    async with (
        service(node, tls=certificates_of(config)) as running,
        client_of(running.http, files, files.client("ada", "admin")) as client,
        client.stream("GET", "/api/events") as stream,
    ):
        monkeypatch.setattr(Nobody, "is_revoked", lambda *_: True)
        assert b"the certificate was revoked" in await stream.aread()
