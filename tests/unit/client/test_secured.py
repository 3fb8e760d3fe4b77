"""Nodes and clients that know each other by certificate, over real sockets."""

import socket
import ssl

import anyio
import pytest
from real_nodes import port_of, until

from mpreg_client import Client, tls_context
from mpreg_core.api.identity import client_uri
from mpreg_core.errors import ConfigError, ForbiddenError, UnauthenticatedError, UnavailableError
from mpreg_core.frames.codec import FrameEncoder
from mpreg_core.frames.framing import stream_batches
from mpreg_core.names import Endpoint
from mpreg_core.sockets import secure
from mpreg_node.features.requests.lifecycle.frames import RequestFrame
from mpreg_node.security import certificates
from mpreg_node.wire.channels import CONTROL_CHANNEL, REQUEST_CHANNEL

pytestmark = pytest.mark.anyio

SECRET = "0123456789abcdef0123456789abcdef"
JWT = {"authentication": {"method": "jwt", "secret_key": SECRET}}


async def double(request):
    return request.payload * 2


@pytest.mark.slow
async def test_a_federation_forms_and_serves_over_tls(node, files):
    above = node("g", "global", "us", security=files.security("g"))
    async with above:
        below = node("r", "regional", "us", above=above, security=files.security("r"))
        async with below as regional:
            await until(lambda: {"g", "r"} <= {view.member.id for view in regional.members()})
            assert (await regional.request("mpreg.echo", {"hi": 1}, target="g")).path == ("r", "g")
            tls = tls_context(files.ca, *files.client("bill", "operator"))
            async with Client(port_of(above), tls=tls) as there, Client(port_of(below), tls=tls) as here:
                await there.serve("double", double)
                reply = await here.request("double", "x" * 100_000, idempotent=True)
                assert (len(reply.payload), reply.path) == (200_000, ("r", "g"))
                async with here.subscribe("a.#") as messages:
                    await here.publish("a.b", 7)
                    with anyio.fail_after(5):
                        assert (await anext(messages)).payload == 7


@pytest.mark.slow
async def test_a_certificate_gives_its_role_and_a_token_goes_before_it(node, files):
    hub = node("hub", "local", "us", security=files.security("hub") | JWT)
    async with hub:
        viewer = tls_context(files.ca, *files.client("eye", "viewer"))
        async with Client(port_of(hub), tls=viewer) as client, client.subscribe("a.#"):
            with pytest.raises(ForbiddenError, match="'eye' has the role viewer"):
                await client.publish("a.b", 1)
        for tls in (viewer, tls_context(files.ca)):
            with pytest.raises(UnauthenticatedError):
                async with Client(port_of(hub), tls=tls, token="a.b.c"):
                    pass
        with pytest.raises(UnauthenticatedError, match="got none"):
            async with Client(port_of(hub), tls=tls_context(files.ca)):
                pass


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "why"),
    [
        ("of another authority", "unknown ca"),
        ("believes another", "another authority or key signed its certificate"),
    ],
)
async def test_a_client_that_hubs_do_not_take_is_told_what_is_wrong(node, files, others, kind, why):
    tls = {
        "of another authority": lambda: tls_context(files.ca, *others.client("bill", "operator")),
        "believes another": lambda: tls_context(others.ca),
    }[kind]()
    hub = node("hub", "local", "us", security=files.security("hub"))
    async with hub:
        with pytest.raises(UnavailableError, match=f"no hub answers in 0.5 s.*{why}"):
            async with Client(port_of(hub), tls=tls, connect_timeout=0.5):
                pass


@pytest.mark.slow
async def test_a_client_with_the_list_of_revoked_certificates_does_not_take_a_stolen_hub(node, files, tmp_path):
    hub = node("hub", "local", "us", security=files.security("hub"))
    async with hub:
        async with Client(port_of(hub), tls=tls_context(files.ca, crl_file=files.revoked(tmp_path, "thief"))):
            pass
        tls = tls_context(files.ca, crl_file=files.revoked(tmp_path, "hub"))
        with pytest.raises(UnavailableError, match=r"no hub answers in 0\.5 s.*its certificate was revoked"):
            async with Client(port_of(hub), tls=tls, connect_timeout=0.5):
                pass
    with pytest.raises(ConfigError, match=r"cannot load /no\.pem as a certificate revocation list"):
        tls_context(files.ca, crl_file="/no.pem")


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("name", "says"),
    [
        (client_uri("mpreg", "bill", "admin"), "the certificate of a node, got that of bill"),
        ("https://shop.example", "a certificate with one name, .* got https://shop.example"),
    ],
    ids=["a client", "a stranger"],
)
async def test_a_client_does_not_take_who_is_no_node_for_a_hub(node, files, monkeypatch, name, says):
    monkeypatch.setattr(certificates, "check_own", lambda *shown: None)  # an impostor does not check
    cert, key = files.named(name.rpartition("/")[2], name)
    security = {"tls_enabled": True, "ca_file": files.ca, "cert_file": cert, "key_file": key}
    impostor = node("hub", "local", "us", security=security)
    async with impostor:
        with pytest.raises(ForbiddenError, match=f"expected {says}"):
            async with Client(port_of(impostor), tls=tls_context(files.ca), connect_timeout=5):
                pass


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["without a certificate", "as a client", "without a key"])
@pytest.mark.parametrize("channel", [REQUEST_CHANNEL, CONTROL_CHANNEL])
async def test_a_client_cannot_speak_as_a_node(node, files, channel, kind):
    keys = {"gossip_keys": ["a" * 43 + "="]}
    hub = node("hub", "local", "us", security=keys if kind == "without a key" else files.security("hub"))
    frame = RequestFrame(id="x", service="mpreg.echo", payload=b"1", path=("g",), hops_left=5, budget_ms=1000)
    key = ("mpreg_frames_dropped_total", (("plane", "routing"), ("reason", "not_a_node")))
    tls = tls_context(files.ca, *(files.client("bill", "admin") if kind == "as a client" else ()))
    if kind == "without a key":
        tls = None
    async with hub:
        port = hub.endpoints["routing"].port
        async with await anyio.connect_tcp("127.0.0.1", port, ssl_context=tls, tls_standard_compatible=False) as stream:
            await stream.send(b"".join(stream_batches([FrameEncoder(channel, "g").encode(frame)])))
            await until(lambda: hub.driver.core.state.counters.get(key))


@pytest.mark.slow
async def test_a_failed_handshake_elsewhere_makes_nobody_a_node(node, files):
    """A stranger may use one port for two connections: to the routing plane, and a broken one to the gossip plane."""
    hub = node("hub", "local", "us", security=files.security("hub"))
    frame = RequestFrame(id="x", service="mpreg.echo", payload=b"1", path=("g",), hops_left=5, budget_ms=1000)
    async with hub:
        core = hub.driver.core

        def dropped(plane, reason):
            return core.state.counters.get(("mpreg_frames_dropped_total", (("plane", plane), ("reason", reason))))

        port, tls = hub.endpoints["routing"].port, tls_context(files.ca)
        async with await anyio.connect_tcp("127.0.0.1", port, ssl_context=tls, tls_standard_compatible=False) as stream:
            remote = Endpoint(*stream.extra(anyio.abc.SocketAttribute.local_address))
            hub.driver.on_closed(remote, "gossip")  # as the transport says after a handshake that failed there
            await stream.send(b"".join(stream_batches([FrameEncoder(REQUEST_CHANNEL, "g").encode(frame)])))
            await until(lambda: dropped("routing", "not_a_node"))


@pytest.mark.slow
async def test_entering_may_be_cancelled(node):
    with socket.create_server(("127.0.0.1", 0)) as silent, anyio.move_on_after(0.1) as scope:
        async with Client(f"127.0.0.1:{silent.getsockname()[1]}"):
            pass
    assert scope.cancelled_caught


@pytest.mark.slow_except_first
async def test_a_peer_that_speaks_no_tls_sees_the_end_of_the_connection_at_once(files, monkeypatch):
    monkeypatch.setitem(secure.__globals__, "HEAR_OUT_S", 60)
    ours, peer = socket.socketpair()
    context = certificates.Certificates(*files.node(), files.ca, "mpreg").incoming("gossip")

    async def refuse():
        with pytest.raises(ssl.SSLError):
            await secure(ours, context, server_side=True)

    for each in (ours, peer):
        each.setblocking(False)
    peer.sendall(b"no TLS at all")
    with anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(refuse)
            with peer:
                await anyio.wait_readable(peer)
                while peer.recv(100):
                    await anyio.wait_readable(peer)


@pytest.mark.slow
async def test_a_connection_is_closed_if_its_end_is_cancelled_while_it_hears_a_refused_peer_out(files):
    ours, peer = socket.socketpair()
    ours.setblocking(False)
    context = certificates.Certificates(*files.node(), files.ca, "mpreg").incoming("gossip")
    with peer:
        peer.sendall(b"no TLS at all")
        with anyio.move_on_after(0.1) as scope:
            await secure(ours, context, server_side=True)
        assert scope.cancelled_caught
        with pytest.raises(BrokenPipeError):
            peer.sendall(b"more")
