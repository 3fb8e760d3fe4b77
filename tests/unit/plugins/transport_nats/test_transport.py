"""What the conformance kit cannot ask of a transport without ports: over a real NATS server."""

from contextlib import asynccontextmanager

import anyio
import nats
import nkeys
import pytest
import trustme
from nats_servers import NatsServer, nats_server
from real_nodes import until

from mpreg_core import PLANES, Endpoint, TransportContext, TransportError
from mpreg_transport_nats import link, transport
from mpreg_transport_nats.options import NatsOptions
from mpreg_transport_nats.peers import WINDOW_BYTES
from mpreg_transport_nats.plugin import SPEC
from mpreg_transport_nats.subjects import subject_of

__all__ = ["nats_server"]

pytestmark = pytest.mark.anyio
HERE = {plane: Endpoint("10.0.0.5", 7100 + number) for number, plane in enumerate(PLANES)}
THERE = {plane: Endpoint("10.0.0.6", 7100 + number) for number, plane in enumerate(PLANES)}
NKEY_USER = nkeys.from_seed(nkeys.encode_seed(bytes(32), nkeys.PREFIX_BYTE_USER)).public_key.decode()


@pytest.fixture
def anyio_backend():
    return "asyncio"


class Sink:
    """`links` has what it was told of the way out, the newest last."""

    def __init__(self):
        self.frames, self.dropped, self.links, self.evidence = [], [], [], []

    def on_frames(self, plane, source, frames, lane="stream", identity=None):
        self.frames += frames

    def on_dropped(self, plane, reason, source, count, detail=""):
        self.dropped.append((reason, source))

    def on_link(self, up, reason=""):
        self.links.append("up" if up else reason)

    def on_evidence(self, peer, evidence):
        self.evidence.append((peer, evidence))


@asynccontextmanager
async def serving(url, listen=HERE, **options):
    made, sink = SPEC.create(TransportContext(node="n", federation="f"), NatsOptions(servers=(url,), **options)), Sink()
    async with anyio.create_task_group() as tasks:
        await tasks.start(made.serve, listen, sink)
        yield made, sink
        await made.close()


@pytest.mark.slow
async def test_a_peer_that_hangs_is_waited_for_and_then_given_up(nats_server, monkeypatch):
    monkeypatch.setattr(transport, "ACK_TIMEOUT_S", 0.2)
    async with serving(nats_server.url) as (sender, sink):
        deaf = await nats.connect(nats_server.url)
        async with deaf:
            to = THERE["gossip"]
            await deaf.subscribe(subject_of("mpreg.f", to, HERE["gossip"], "*"))
            for _ in range(2):  # the first ping may overtake the subscription
                await deaf.flush()
            with pytest.raises(TransportError, match="no answer in 0"):
                await sender.send(to, "gossip", [b"x"])
            assert sink.evidence == [(to, "unreachable")]


async def test_a_peer_must_confirm_before_too_much_is_on_its_way(nats_server):
    async with serving(nats_server.url) as (sender, _), serving(nats_server.url, THERE) as (_, sink):
        to, frame = THERE["gossip"], b"x" * 60_000
        assert not sender.send_now(to, "gossip", [frame])  # nobody has confirmed anything yet
        await sender.send(to, "gossip", [frame])
        sent = 1
        while sender.send_now(to, "gossip", [frame]):
            sent += 1
        assert sent == 1 + WINDOW_BYTES // len(frame)
        await sender.send(to, "gossip", [frame])
        assert sender.send_now(to, "gossip", [frame])
        await until(lambda: len(sink.frames) == sent + 2)


async def test_garbage_is_dropped_and_counted(nats_server):
    async with serving(nats_server.url) as (node, sink), await nats.connect(nats_server.url) as stranger:
        to, source = HERE["gossip"], THERE["gossip"]
        for kind, payload in (
            ("stream", b"\xff" * 99),
            ("more", b"the end"),
            ("stream", b"\0\0\0\x09half"),
            ("x", b""),
        ):
            await stranger.publish(subject_of("mpreg.f", to, source, kind), payload)
        await stranger.publish(subject_of("mpreg.f", to, source, "stream"), b"\0\0\0\x04well")
        await stranger.publish(f"{subject_of('mpreg.f', to, source, '')}no-address.stream", b"")
        await until(lambda: sink.frames)
        assert (sink.frames, sink.dropped) == (
            [b"well"],
            [("oversized", source), ("truncated", source), ("truncated", source)],
        )
        assert node.stats()["dropped_truncated"] == 2


@pytest.mark.usefixtures("virtual_clock")
async def test_a_second_node_with_the_same_address_says_so_and_waits(nats_server, monkeypatch):
    monkeypatch.setattr(link, "RETRY_S", 0.01)
    async with serving(nats_server.url) as (first, _), serving(nats_server.url) as (_, sink):
        told = f"{nats_server.url}: another node has the address 10.0.0.5:7100: set network.advertise_host"
        assert sink.links == [told]
        await first.close()
        await until(lambda: sink.links[-1] == "up")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "options", "link_is"),
    [
        (("--auth", "open"), {"token": "open"}, "up"),
        (("--auth", "open"), {"token": "shut"}, "authorization violation"),
        (("--user", "me", "--pass", "open"), {}, "authorization violation"),
    ],
)
async def test_a_server_that_refuses_the_node_is_told_of(arguments, options, link_is):
    with NatsServer(*arguments) as server:
        async with serving(server.url, **options) as (_, sink):
            assert link_is in sink.links[0].lower()


async def test_a_server_that_hangs_is_noticed(monkeypatch):
    monkeypatch.setattr(link, "PING_S", 0.05)
    monkeypatch.setattr(link, "PONG_S", 0.1)
    with NatsServer() as server:
        async with serving(server.url) as (node, sink):
            server.freeze()
            await until(lambda: sink.links[-1] == f"{server.url}: the connection broke")
            with pytest.raises(TransportError, match="no connection to NATS"):
                await node.send(THERE["gossip"], "gossip", [b"x"])


@pytest.mark.slow
async def test_a_client_that_raises_while_it_ends_does_not_end_the_node(monkeypatch):
    """uvloop raises this if the client writes to a connection that is closed."""
    close = link.Client.close

    async def raising(client, *_):
        await close(client)
        raise RuntimeError("unable to perform operation on <TCPTransport closed=True>; the handler is closed")

    monkeypatch.setattr(link, "PING_S", 0.05)
    monkeypatch.setattr(link.Client, "close", raising)
    with NatsServer() as server:
        async with serving(server.url) as (_, sink):
            with monkeypatch.context() as broken:
                broken.setattr(link.Client, "flush", raising)
                await until(lambda: len(sink.links) > 1)
            await until(lambda: sink.links[-1] == "up")


@pytest.mark.slow
async def test_a_node_proves_itself_by_its_nkey_over_tls(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")
    seed = nkeys.encode_seed(bytes(32), nkeys.PREFIX_BYTE_USER)
    (tmp_path / "node.nk").write_bytes(seed)
    user = nkeys.from_seed(seed).public_key.decode()
    (tmp_path / "server.conf").write_text(f"authorization: {{users: [{{nkey: {user}}}]}}")
    files = {"tlscert": "server.pem", "tlskey": "server.pem", "config": "server.conf"}
    with NatsServer("--tls", *(f"--{name}={tmp_path / file}" for name, file in files.items())) as server:
        known = {"nkey_file": str(tmp_path / "node.nk"), "ca_file": str(tmp_path / "ca.pem")}
        async with serving(server.url, **known) as (_, sink):
            assert sink.links == ["up"]
        async with serving(server.url, nkey_file=known["nkey_file"]) as (_, sink):
            assert "certificate" in sink.links[0]


@pytest.mark.slow
@pytest.mark.parametrize(("subjects", "link_is"), [("mpreg.f.>", "up"), ("other.>", "permissions violation")])
async def test_a_node_needs_only_the_subjects_of_its_federation(tmp_path, subjects, link_is):
    allowed = f'{{publish: "{subjects}", subscribe: "{subjects}"}}'
    user = f"{{user: me, password: open, permissions: {allowed}}}"
    (tmp_path / "server.conf").write_text(f"authorization: {{users: [{user}]}}")
    with NatsServer(f"--config={tmp_path / 'server.conf'}") as server:
        url = server.url.replace("//", "//me:open@")
        async with serving(url) as (sender, sink), serving(url, THERE):
            assert link_is in sink.links[0].lower()
            assert "open" not in sink.links[0], "passwords are not told"
            if link_is == "up":
                await sender.send(THERE["gossip"], "gossip", [b"x"])


def permit(file, publish='"mpreg.>"', subscribe='"mpreg.>"', password="open"):
    """Write a server's configuration with one user."""
    user = f"{{user: me, password: {password}, permissions: {{publish: {publish}, subscribe: {subscribe}}}}}"
    file.write_text(f"authorization: {{users: [{user}]}}")
    return f"--config={file}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "cause"),
    [
        ({"publish": '"other.>"'}, "permissions violation for publish"),
        ({"publish": '{deny: "mpreg.f.10%2E0%2E0%2E6:7100.>"}'}, "permissions violation for publish"),
        ({"subscribe": '"other.>"'}, "permissions violation for subscription"),
        ({"password": "changed"}, "authorization violation"),
    ],
    ids=["publish", "publish to one peer", "subscribe", "password"],
)
async def test_a_permission_that_is_withdrawn_is_reported_until_it_is_back(tmp_path, monkeypatch, change, cause):
    for name, seconds in (("PING_S", 0.05), ("DENIED_S", 0.5), ("RETRY_S", 0.05)):
        monkeypatch.setattr(link, name, seconds)
    file, plane = tmp_path / "server.conf", PLANES[0]
    with NatsServer(permit(file)) as server:
        url = server.url.replace("//", "//me:open@")
        async with serving(url) as (sender, sink), serving(url, THERE) as (_, receiver):

            def after_a_datagram(holds):
                sender.cast(THERE[plane], plane, b"x")
                return holds()

            permit(file, **change)
            server.reload()
            await until(lambda: after_a_datagram(lambda: cause in sink.links[-1].lower()), 20)
            permit(file)
            server.reload()
            await until(lambda: sink.links[-1] == "up", 20)
            receiver.frames.clear()
            await until(lambda: after_a_datagram(lambda: receiver.frames), 20)


@pytest.mark.slow
async def test_a_rule_that_drops_messages_without_an_error_is_reported(tmp_path, monkeypatch):
    monkeypatch.setattr(transport, "CONNECT_S", 0.2)
    with NatsServer(permit(tmp_path / "server.conf", subscribe='{deny: "mpreg.f.10%2E0%2E0%2E5:7100.*.*"}')) as server:
        async with serving(server.url.replace("//", "//me:open@")) as (_, sink):
            assert "does not arrive: check the user's permissions" in sink.links[0]


@pytest.mark.parametrize("option", ["nkey_file", "credentials_file", "ca_file", "cert_file"])
async def test_a_large_file_is_refused_without_being_read(tmp_path, option):
    with (tmp_path / "file").open("wb") as file:
        file.truncate(100_000_000)
    with NatsServer() as server:
        async with serving(server.url, **{option: str(tmp_path / "file")}) as (_, sink):
            assert "expected at most" in sink.links[0]


@pytest.mark.slow_except_first
@pytest.mark.parametrize("option", ["nkey_file", "credentials_file", "ca_file", "cert_file"])
@pytest.mark.parametrize("content", [None, "", "SUAnot a key"])
async def test_a_bad_file_is_reported_and_does_not_end_the_node(tmp_path, option, content):
    if content is not None:
        (tmp_path / "file").write_text(content)
    (tmp_path / "server.conf").write_text(f"authorization: {{users: [{{nkey: {NKEY_USER}}}]}}")
    with NatsServer(f"--config={tmp_path / 'server.conf'}") as server:
        async with serving(server.url, **{option: str(tmp_path / "file")}) as (_, sink):
            assert option in sink.links[0]


@pytest.mark.slow
@pytest.mark.parametrize("how", ["tls://", "ca_file"])
async def test_no_credentials_go_to_a_server_without_tls_if_tls_is_configured(tmp_path, how):
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.pem")
    with NatsServer("--auth", "open") as server:  # it would accept the token in plain text
        url = server.url.replace("nats://", "tls://") if how == "tls://" else server.url
        ca_file = str(tmp_path / "ca.pem") if how == "ca_file" else ""
        async with serving(url, token="open", ca_file=ca_file) as (_, sink):
            assert "secure connection not available" in sink.links[0]
