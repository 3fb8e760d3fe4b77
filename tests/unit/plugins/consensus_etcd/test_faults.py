"""The companion with a real etcd that is restored, reconfigured, or behind a faulty proxy."""

import signal
import socket
import ssl
import subprocess
from contextlib import asynccontextmanager, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from types import SimpleNamespace

import anyio
import pytest
import trustme
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from etcd_members import companions, record
from etcd_servers import PROGRAM, Etcd, needs_etcd, needs_etcdctl
from free_ports import free_ports

from mpreg_consensus_etcd import companion
from mpreg_consensus_etcd.gateway import EtcdError, Gateway, RangeResponse
from mpreg_consensus_etcd.messages import Changes, HistoryCompacted, HistoryLost, Progress, Watch, Write
from mpreg_consensus_etcd.options import EtcdOptions

pytestmark = [pytest.mark.anyio, needs_etcd]


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def poll(members, member, after, is_wanted):
    """Request progress again and again, as the engine does, until a response is the wanted one."""
    with anyio.fail_after(30):
        while True:
            members.ask(member, Watch(after, 1))
            await anyio.sleep(0.05)
            for response in members.heard.pop(member, ()):
                if is_wanted(response):
                    return response


def has(made):
    return lambda response: isinstance(response, Changes) and made in [entry.record for entry in response.entries]


async def write(members, member, key):
    """Write a new key, and return its revision."""
    made = record(key)
    members.ask(member, Write(0, made))
    while not has(made)(changes := await members.next(member, Changes)):
        pass
    return changes.revision


async def read(gateway):
    return await gateway.call("/v3/kv/range", {"key": b"k"}, RangeResponse)


async def failure(**options):
    """The error of one request."""
    async with Gateway(EtcdOptions(**options)) as gateway:
        with pytest.raises(EtcdError) as raised:
            await read(gateway)
    return str(raised.value)


async def listening(port):
    with anyio.fail_after(30):
        while True:
            with suppress(OSError), socket.create_connection(("127.0.0.1", port)):
                return
            await anyio.sleep(0.02)


# restores


@needs_etcdctl
@pytest.mark.slow_except_first
@pytest.mark.parametrize("meanwhile", ["nothing", "other keys", "the pool's key", "a compaction"])
async def test_a_restore_is_detected_although_the_revision_has_grown_again(tmp_path, meanwhile):
    with Etcd(tmp_path) as servers:
        servers.wait()
        async with companions(servers) as members:
            await members.follow("a")
            await write(members, "a", "saved")
            servers.save()
            revision = await write(members, "a", "lost")
            servers.restore()  # blocks the companion, which so misses the low revisions
            for _ in range(0 if meanwhile == "nothing" else 5):
                key = "/other" if meanwhile == "other keys" else "/mpreg/f/p/last"
                now = servers.call("/v3/kv/put", key=key, value="v")["header"]["revision"]
            if meanwhile == "a compaction":
                servers.call("/v3/kv/compaction", revision=now)
            first = await poll(members, "a", revision, lambda it: isinstance(it, HistoryLost | Progress | Changes))
            assert first == HistoryLost()


@pytest.mark.slow
async def test_a_value_that_cannot_be_decoded_is_logged(tmp_path, caplog):
    with Etcd(tmp_path) as servers:
        servers.wait()
        async with companions(servers) as members:
            await members.follow("a")
            servers.call("/v3/kv/put", key="/mpreg/f/p/keys/foreign", value="v")
            await write(members, "a", "own")
    (line,) = (it.getMessage() for it in caplog.records if getattr(it, "event", "") == "EtcdValueSkipped")
    assert "/mpreg/f/p/keys/foreign" in line


async def test_a_restart_is_not_taken_for_a_restore(tmp_path):
    with Etcd(tmp_path) as servers:
        servers.wait()
        async with companions(servers) as members:
            await members.follow("a")
            revision = await write(members, "a", "k")
            now = servers.call("/v3/kv/put", key="/other", value="v")["header"]["revision"]
            servers.call("/v3/kv/compaction", revision=now)
            servers.signal(signal.SIGKILL)
            servers.start()
            servers.wait()
            first = await poll(members, "a", revision, lambda it: isinstance(it, HistoryLost | Progress))
            assert (type(first), first.revision) == (Progress, revision)


# watches


@asynccontextmanager
async def proxy(endpoint):
    """A TCP proxy. It sends no more responses of the watches in `dropped`, or of any watch if it `drops_all`.

    The events of a watch pass in pieces of 16 bytes with `gap_s` before each, if that is set.
    """
    host, port = endpoint.removeprefix("http://").split(":")
    state = SimpleNamespace(watches=[], dropped=[], drops_all=False, gap_s=0)

    async def serve(client):
        async def forward(source, target):
            with suppress(anyio.BrokenResourceError, anyio.ClosedResourceError):
                async for data in source:
                    if b"/v3/watch" in data:
                        state.watches.append(client)
                    if state.gap_s and (start := data.find(b'"events"')) >= 0:
                        await target.send(data[:start])
                        for at in range(start, len(data), 16):
                            await anyio.sleep(state.gap_s)
                            await target.send(data[at : at + 16])
                    elif source is client or client not in (state.watches if state.drops_all else state.dropped):
                        await target.send(data)
            both.cancel_scope.cancel()

        async with client, await anyio.connect_tcp(host, int(port)) as server, anyio.create_task_group() as both:
            both.start_soon(forward, client, server)
            both.start_soon(forward, server, client)

    async with await anyio.create_tcp_listener(local_host=host) as listener, anyio.create_task_group() as tasks:
        state.url = f"http://{host}:{listener.extra(anyio.abc.SocketAttribute.local_port)}"
        tasks.start_soon(listener.serve, serve)
        yield state
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_watch_that_is_dropped_without_a_reset_is_opened_again(etcd, monkeypatch):
    monkeypatch.setattr(companion, "STALL_S", 0.1)
    async with (
        proxy(etcd.endpoints[0]) as nat,
        companions(etcd, "dropped", endpoints=(nat.url,)) as behind,
        companions(etcd, "dropped") as direct,
    ):
        await behind.follow("a")
        direct.ask("b", Write(0, first := record("first")))
        revision = (await poll(behind, "a", 0, has(first))).revision
        nat.dropped += nat.watches
        direct.ask("b", Write(0, second := record("second")))
        await poll(behind, "a", revision, has(second))


@pytest.mark.slow
@pytest.mark.parametrize(("gap_s", "outcome"), [(0.2, Changes), (60, HistoryCompacted)])
@pytest.mark.usefixtures("virtual_clock")
async def test_a_slow_backlog_is_awaited_while_it_arrives_and_else_loaded(etcd, gap_s, outcome):
    pool = f"backlog-{gap_s}"
    async with (
        proxy(etcd.endpoints[0]) as slow,
        companions(etcd, pool, endpoints=(slow.url,), timeout=2) as behind,
        companions(etcd, pool) as direct,
    ):
        slow.gap_s = gap_s
        await behind.follow("a")
        direct.ask("b", Write(0, record("k")))
        assert type(await poll(behind, "a", 0, lambda it: isinstance(it, Changes | HistoryCompacted))) is outcome


def test_a_password_in_an_endpoint_is_not_shown():
    assert EtcdOptions(endpoints=("https://me:secret@etcd:2379/",)).urls() == ["https://etcd:2379"]


@pytest.mark.slow
@pytest.mark.parametrize("has_another", [False, True])
@pytest.mark.usefixtures("virtual_clock")
async def test_an_endpoint_whose_watches_are_silent_is_reported_or_left(etcd, monkeypatch, has_another):
    monkeypatch.setattr(companion, "STALL_S", 0.1)
    pool = f"silent-{has_another}"
    async with (
        proxy(etcd.endpoints[0]) as nat,
        companions(etcd, pool, endpoints=(nat.url, *etcd.endpoints[:has_another]), timeout=1) as behind,
        companions(etcd, pool) as direct,
    ):
        nat.drops_all = True
        await behind.follow("a")
        direct.ask("b", Write(0, made := record("k")))
        if not has_another:
            await poll(behind, "a", 0, lambda it: "its watch delivers no changes" in getattr(it, "watch_error", ""))
            nat.drops_all = False
        await poll(behind, "a", 0, has(made))
        await poll(behind, "a", 0, lambda it: isinstance(it, Progress) and not it.watch_error)


@pytest.mark.slow
async def test_a_member_without_a_leader_ends_its_watch(tmp_path):
    with Etcd(tmp_path, members=2, options=["--heartbeat-interval", "50", "--election-timeout", "500"]) as servers:
        servers.wait()
        async with Gateway(EtcdOptions(endpoints=servers.endpoints[:1])) as gateway:
            watch = gateway.watch(b"a", b"b", 1)
            await anext(watch)
            servers.signal(signal.SIGKILL, 1)
            with anyio.fail_after(30), pytest.raises(EtcdError, match="it has no leader"):
                await anext(watch)


# failover


@contextmanager
def responding(status, body):
    """An HTTP server with one response."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["content-length"]))
            self.send_response(status)
            self.send_header("content-length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *words):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("status", "body", "cause"),
    [
        (502, b"<html>Bad Gateway</html>", "HTTP status 502: <html>Bad Gateway"),
        (301, b"", "HTTP status 301"),
        (404, b"404 page not found\n", "its JSON gateway is off"),
        (429, b'{"code": 8, "message": "etcdserver: too many requests"}', "it is overloaded"),
        (500, b'{"code": 15, "message": "etcdserver: corrupt cluster"}', "corrupt cluster"),
        (200, b"{}", "the endpoint is not etcd"),
        (200, b"<html>\n", "the endpoint is not etcd"),
    ],
)
async def test_any_failure_of_an_endpoint_moves_on_to_the_next(etcd, status, body, cause):
    with responding(status, body) as broken:
        assert cause in await failure(endpoints=(broken,))
        async with Gateway(EtcdOptions(endpoints=(broken, *etcd.endpoints))) as gateway:
            await read(gateway)
            assert gateway.at == 1
            gateway.at = 0
            with pytest.raises(EtcdError):
                await anext(gateway.watch(b"a", b"b", 1))
            assert gateway.at == 1


@pytest.mark.slow
async def test_each_endpoint_is_named_with_its_own_cause(etcd):
    with responding(502, b"") as proxy_url:
        with_tls = etcd.endpoints[0].replace("http:", "https:")
        why = await failure(endpoints=(proxy_url, with_tls))
    assert f"{proxy_url}: HTTP status 502" in why
    assert f"{with_tls}: it cannot be reached" in why


@pytest.mark.parametrize(
    ("scheme", "options", "cause"),
    [
        ("http", {"username": "u", "password_file": "missing"}, "cannot read password_file"),
        ("https", {"ca_file": "missing"}, "cannot load ca_file missing"),
        ("https", {"cert_file": "missing", "key_file": "missing"}, "cannot load cert_file missing"),
    ],
)
async def test_a_missing_file_is_named(etcd, scheme, options, cause):
    assert cause in await failure(endpoints=(etcd.endpoints[0].replace("http", scheme),), **options)


# authentication, and etcd's own configuration


def enable_auth(servers, **how):
    servers.call("/v3/auth/user/add", name="root", password="secret", **how)
    servers.call("/v3/auth/role/add", name="root", **how)
    servers.call("/v3/auth/user/grant", user="root", role="root", **how)
    servers.call("/v3/auth/enable", **how)


@pytest.fixture
def login(tmp_path):
    (tmp_path / "password").write_text("secret")
    return {"username": "root", "password_file": str(tmp_path / "password")}


@pytest.mark.slow
@pytest.mark.parametrize("tokens", ["jwt", "simple"])
async def test_writes_go_on_while_authentication_is_enabled_changed_and_disabled(tmp_path, login, tokens):
    if tokens == "jwt":
        key = ec.generate_private_key(ec.SECP256R1())
        private, public = tmp_path / "jwt.key", tmp_path / "jwt.pub"
        private.write_bytes(key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()))
        public.write_bytes(key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
        tokens = f"jwt,pub-key={public},priv-key={private},sign-method=ES256"
    with Etcd(tmp_path, options=["--auth-token", tokens]) as servers:
        servers.wait()

        def as_root(path, **body):
            token = servers.call("/v3/auth/authenticate", name="root", password="secret")["token"]
            servers.call(path, token=token, **body)

        async with companions(servers, **login) as members:
            await members.follow("a")
            await write(members, "a", "without")
            enable_auth(servers)
            await write(members, "a", "enabled")
            as_root("/v3/auth/user/add", name="other", password="x")
            await write(members, "a", "changed")
            as_root("/v3/auth/disable")
            await write(members, "a", "disabled")


@pytest.mark.slow
async def test_a_client_certificate_with_a_common_name_is_refused_with_the_remedy(tmp_path, login):
    authority, files = trustme.CA(), {name: str(tmp_path / f"{name}.pem") for name in ("ca", "etcd", "node")}
    authority.cert_pem.write_to_path(files["ca"])
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(files["etcd"])
    authority.issue_cert("node", common_name="root").private_key_and_cert_chain_pem.write_to_path(files["node"])
    context = ssl.create_default_context(cafile=files["ca"])
    context.load_cert_chain(files["etcd"])
    flags = ["--cert-file", files["etcd"], "--key-file", files["etcd"], "--trusted-ca-file", files["ca"]]
    with Etcd(tmp_path, options=[*flags, "--client-cert-auth"], scheme="https") as servers:
        servers.wait(context)
        enable_auth(servers, context=context)
        tls = {"ca_file": files["ca"], "cert_file": files["node"], "key_file": files["node"]}
        async with Gateway(EtcdOptions(endpoints=servers.endpoints, **tls, **login)) as gateway:
            with pytest.raises(EtcdError, match="use a certificate without a CN"):
                await read(gateway)
        authority.issue_cert("node").private_key_and_cert_chain_pem.write_to_path(files["node"])
        async with Gateway(EtcdOptions(endpoints=servers.endpoints, **tls, **login)) as gateway:
            await read(gateway)


@pytest.mark.slow
async def test_mistakes_in_tls_are_named(tmp_path):
    authority, files = trustme.CA(), {name: str(tmp_path / f"{name}.pem") for name in ("ca", "etcd", "node")}
    authority.cert_pem.write_to_path(files["ca"])
    authority.issue_cert("node").private_key_and_cert_chain_pem.write_to_path(files["node"])
    other = trustme.CA()  # etcd's gateway is a client of etcd, and presents this certificate
    other.cert_pem.write_to_path(tmp_path / "other.pem")
    other.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(files["etcd"])
    flags = ["--cert-file", files["etcd"], "--key-file", files["etcd"], "--trusted-ca-file", files["ca"]]
    with Etcd(tmp_path, options=[*flags, "--client-cert-auth"], scheme="https") as servers:
        await listening(int(servers.endpoints[0].rpartition(":")[2]))
        trusting = {"endpoints": servers.endpoints, "ca_file": str(tmp_path / "other.pem"), "timeout": 30}
        for options, cause in (
            (trusting | {"cert_file": files["node"], "key_file": files["node"]}, "etcd's own certificate must be"),
            (trusting, "it requires a client certificate"),
            ({"endpoints": servers.endpoints}, "its certificate is not trusted"),
            ({"endpoints": (servers.endpoints[0].replace("https", "http"),)}, "if it requires TLS, use https://"),
        ):
            with anyio.fail_after(20):
                while cause not in await failure(**options):  # a reset may overtake the TLS alert
                    await anyio.sleep(0.05)


@pytest.mark.slow
@pytest.mark.parametrize("has_gateway", [False, True])
async def test_an_etcd_with_a_config_file_needs_its_gateway_enabled(tmp_path, has_gateway):
    ports = free_ports(2)
    client, peer = (f"http://127.0.0.1:{port}" for port in ports)
    settings = {
        "name": "e", "data-dir": tmp_path / "e", "heartbeat-interval": 10, "election-timeout": 100,
        "listen-client-urls": client, "advertise-client-urls": client, "listen-peer-urls": peer,
        "initial-advertise-peer-urls": peer, "initial-cluster": f"e={peer}", "enable-grpc-gateway": has_gateway,
    }  # fmt: skip
    (tmp_path / "etcd.yaml").write_text("".join(f"{key}: {value}\n" for key, value in settings.items()))
    with subprocess.Popen([PROGRAM, "--config-file", tmp_path / "etcd.yaml"], stderr=subprocess.DEVNULL) as process:
        try:
            await listening(ports[0])
            if has_gateway:
                async with Gateway(EtcdOptions(endpoints=(client,), timeout=30)) as gateway:
                    await read(gateway)
            else:
                assert "add `enable-grpc-gateway: true`" in await failure(endpoints=(client,), timeout=30)
        finally:
            process.kill()
