"""Frames over TLS: whole, in both directions, from who has the right certificate and from nobody else."""

import socket
import ssl
import struct
import weakref
from contextlib import AsyncExitStack, ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest
from certificates import files, others

from mpreg_client.connection.tls import tls_context
from mpreg_core import PLANES, Endpoint, Plane, TransportContext, TransportError
from mpreg_core.frames.framing import stream_batches
from mpreg_core.limits import FRAME_BYTES_MAX
from mpreg_node.config.load import read_config
from mpreg_node.security.certificates import Certificates, certificates_of
from mpreg_transport_tcp.options import TcpOptions
from mpreg_transport_tcp.plugin import SPEC

__all__ = ["files", "others"]

pytestmark = pytest.mark.anyio

ROUTING = {"routing": Endpoint("127.0.0.1", 0)}


@pytest.fixture
def secured(serve: Any, files: Any) -> Any:
    """`async with secured() as node`: a transport with the certificate of a node, or another one."""

    def serving(listen: Any = None, cert: Any = None, ca: str = "", crl: str | None = None, **options: Any) -> Any:
        tls = Certificates(*(cert or files.node()), ca or files.ca, "mpreg", crl)
        return serve(listen, create=partial(SPEC.create, TransportContext(tls=tls), TcpOptions(**options)))

    return serving


@pytest.mark.slow
@pytest.mark.usefixtures("no_collector")
@pytest.mark.parametrize("has_tls", [False, True])
async def test_a_connection_that_has_ended_takes_no_memory(serve: Any, secured: Any, has_tls: bool) -> None:
    serving = secured if has_tls else serve
    async with serving() as one:
        async with serving() as two:
            await one.send(two.gossip, b"out")
            await two.send(one.gossip, b"in")
            await one.sink.until(lambda: bool(one.sink.frames))
            held = weakref.WeakSet(one.transport._connections)
            assert len(held) == 2
        with anyio.fail_after(5):
            while held:
                await anyio.lowlevel.checkpoint()


@pytest.mark.slow
async def test_frames_arrive_in_order_and_are_answered(secured: Any) -> None:
    frames = [b"%064d" % index for index in range(2_000)] + [bytes(FRAME_BYTES_MAX), b"x"]
    async with secured() as one, secured() as two:
        await one.send(two.gossip, *frames)
        await two.sink.until(lambda: len(two.sink.frames) == len(frames))
        assert two.sink.bodies == frames
        source = two.sink.frames[0][1]
        await two.send(source, *frames)
        await one.sink.until(lambda: len(one.sink.frames) == len(frames))
        assert one.sink.bodies == frames
        assert two.transport.stats()["connections_in"] == 1


@pytest.mark.slow
@pytest.mark.parametrize("by", ["certificates", "keys"])
async def test_nothing_is_read_along_the_way(secured: Any, serve: Any, by: str) -> None:
    config, _ = read_config(data={"node": {"id": "a"}, "security": {"gossip_keys": ["a" * 43 + "="]}}, env={})
    keyed = partial(SPEC.create, TransportContext(tls=certificates_of(config)), TcpOptions())
    made = secured if by == "certificates" else partial(serve, create=keyed)
    async with made() as one, made() as two:
        seen = bytearray()
        async with await anyio.create_tcp_listener(local_host="127.0.0.1") as tap, anyio.create_task_group() as tasks:
            port = tap.extra(anyio.abc.SocketAttribute.local_port)

            async def copy(source: Any, to: Any) -> None:
                async for chunk in source:
                    seen.extend(chunk)
                    await to.send(chunk)

            async def relay(client: Any) -> None:
                async with (
                    client,
                    await anyio.connect_tcp("127.0.0.1", two.gossip.port) as onward,
                    anyio.create_task_group() as both,
                ):
                    both.start_soon(copy, client, onward)
                    both.start_soon(copy, onward, client)

            tasks.start_soon(tap.serve, relay)
            await one.send(Endpoint("127.0.0.1", port), b"the secret word")
            await two.sink.until(lambda: two.sink.bodies == [b"the secret word"])
            tasks.cancel_scope.cancel()
        assert b"secret" not in seen


@pytest.mark.slow
async def test_what_was_sent_last_arrives_when_a_transport_closes(secured: Any) -> None:
    async with secured() as two:
        async with secured() as one:
            await one.send(two.gossip, *[bytes(100_000)] * 20)
            await one.transport.close()
        await two.sink.until(lambda: len(two.sink.frames) == 20)
        assert two.sink.reasons == []


async def all_closed(node: Any) -> bool:
    return node.transport.stats()["connections_open"] == 0


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_without_pooling_a_burst_has_one_handshake(secured: Any, wait_until: Any, monkeypatch: Any) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.transport.IDLE_UNPOOLED_S", 0.2)
    async with secured(connection_pooling=False) as one, secured() as two:
        for index in range(5):
            await one.send(two.gossip, b"%d" % index)
        await two.sink.until(lambda: len(two.sink.frames) == 5)
        assert one.transport.stats()["connections_out"] == 1
        await wait_until(partial(all_closed, two))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("who", "reason", "detail"),
    [
        ("of another authority", "certificate", "another authority or key signed its certificate"),
        ("expired", "certificate", "its certificate has expired"),
        ("early", "certificate", "its certificate is not valid yet"),
        ("revoked", "certificate", "its certificate was revoked"),
        ("of another federation", "certificate", "expected a certificate with one name, spiffe://mpreg/node/ID"),
        ("a client", "certificate", "expected the certificate of a node, got that of bill"),
        ("plain", "tls", ""),
    ],
)
async def test_who_has_not_the_right_certificate_is_not_heard(
    secured: Any, serve: Any, files: Any, others: Any, who: str, reason: str, detail: str, tmp_path: Path
) -> None:
    peer = {
        "of another authority": lambda: secured(cert=others.node(), ca=files.ca),
        "expired": lambda: secured(cert=files.expired()),
        "early": lambda: secured(cert=files.early()),
        "revoked": lambda: secured(cert=files.node("thief")),
        "of another federation": lambda: secured(cert=files.named("alien", "spiffe://moon/node/hub")),
        "a client": lambda: secured(cert=files.client("bill", "operator")),
        "plain": serve,
    }[who]
    async with secured(crl=files.revoked(tmp_path, "thief")) as hub, peer() as node:
        with suppress(TransportError):  # TLS 1.3 lets a client talk before it hears that it is refused
            await node.send(hub.gossip, b"hello")
        await hub.sink.until(lambda: bool(hub.sink.drops))
        assert hub.sink.drops[0][:2] == ("gossip", reason)
        assert hub.sink.details[0].startswith(detail)
        assert bool(detail) == bool(hub.sink.details[0])
        assert hub.sink.closed[0] == (hub.sink.drops[0][2], "gossip")
        assert hub.sink.frames == []


@pytest.mark.slow
@pytest.mark.parametrize("plane", PLANES)
async def test_frames_come_with_the_name_of_their_sender_whichever_end_connected(
    secured: Any, files: Any, plane: Plane
) -> None:
    listen = {plane: Endpoint("127.0.0.1", 0)}
    async with secured(listen, cert=files.node("one")) as one, secured(listen, cert=files.node("two")) as two:
        await one.transport.send(two.at[plane], plane, [b"x"])
        await two.sink.until(lambda: two.sink.bodies == [b"x"])
        source = two.sink.frames[0][1]
        await two.transport.send(source, plane, [b"y"])
        await one.sink.until(lambda: one.sink.bodies == [b"y"])
        assert [[identity.node for identity in node.sink.shown] for node in (two, one)] == [["one"], ["two"]]
        await one.transport.close()
        await two.sink.until(lambda: bool(two.sink.closed))
        assert two.sink.closed == [(source, plane)]


@pytest.mark.slow
async def test_handshakes_that_fail_give_their_places_back(secured: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.transport.connections_max", lambda at_most: 4)
    async with secured(max_connections_per_node=1) as hub, secured() as node:
        for number in range(1, 7):
            async with await anyio.connect_tcp(*hub.gossip) as stranger:
                await stranger.send(b"GET / HTTP/1.1\r\n\r\n")
            await hub.sink.until(lambda number=number: hub.sink.reasons == ["tls"] * number)
        await node.send(hub.gossip, b"well")
        await hub.sink.until(lambda: hub.sink.bodies == [b"well"])


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("who", "why"),
    [
        ("of another authority", "another authority or key signed its certificate"),
        ("expired", "its certificate has expired"),
        ("a client", "expected the certificate of a node, got that of bill"),
    ],
)
async def test_a_node_does_not_talk_to_who_is_none(secured: Any, files: Any, others: Any, who: str, why: str) -> None:
    whose = others if who == "of another authority" else files
    cert = {"expired": files.expired, "of another authority": others.node}.get(
        who, lambda: files.client("bill", "operator")
    )()
    async with secured() as hub, secured(cert=cert, ca=whose.ca) as node:
        with pytest.raises(TransportError, match=why):
            await hub.send(node.gossip, b"hello")
        assert hub.sink.drops == [("gossip", "certificate", node.gossip, 1)]
        assert why in hub.sink.details[0]


@pytest.fixture
def looks_often(monkeypatch: pytest.MonkeyPatch) -> None:
    """Transports look after their connections all the time."""
    monkeypatch.setattr("mpreg_transport_tcp.transport.CHECK_PERIOD_S_MAX", 0.02)


@pytest.mark.slow
@pytest.mark.usefixtures("looks_often")
@pytest.mark.parametrize("opened_by", ["hub", "thief"])
async def test_a_revoked_certificate_ends_the_connections_that_are_open(
    secured: Any, serve: Any, wait_until: Any, files: Any, tmp_path: Path, opened_by: str
) -> None:
    hubs = Certificates(*files.node(), files.ca, "mpreg", files.revoked(tmp_path))
    hub_of = partial(SPEC.create, TransportContext(tls=hubs), TcpOptions())
    async with (
        serve(create=hub_of) as hub,
        secured(cert=files.node("thief")) as thief,
        secured(cert=files.node("friend")) as friend,
    ):
        for peer, hello in ((thief, b"thief"), (friend, b"friend")):
            one, other = (hub, peer) if opened_by == "hub" else (peer, hub)
            await one.send(other.gossip, hello)
            await other.sink.until(lambda other=other, hello=hello: hello in other.sink.bodies)
        hubs.become(Certificates(*files.node(), files.ca, "mpreg", files.revoked(tmp_path, "thief")))
        await hub.sink.until(lambda: hub.sink.details == ["its certificate was revoked"])
        await wait_until(partial(all_closed, thief))

        async def is_left_to_the_friend() -> bool:
            return bool(hub.transport.stats()["connections_open"] == 1)

        await wait_until(is_left_to_the_friend)
        assert friend.transport.stats()["connections_open"] == 1


@pytest.mark.slow_except_first
@pytest.mark.usefixtures("looks_often")
@pytest.mark.parametrize("opened_by", ["hub", "thief"])
async def test_an_authority_that_counts_no_more_ends_the_connections_that_are_open(
    secured: Any, serve: Any, files: Any, others: Any, tmp_path: Path, opened_by: str
) -> None:
    both = tmp_path / "both.pem"
    both.write_text(Path(files.ca).read_text() + Path(others.ca).read_text())
    hubs = Certificates(*files.node(), str(both), "mpreg")
    hub_of = partial(SPEC.create, TransportContext(tls=hubs), TcpOptions())
    async with (
        serve(create=hub_of) as hub,
        secured(cert=others.node("thief"), ca=str(both)) as thief,
        secured(cert=files.node("friend")) as friend,
    ):
        for peer, hello in ((thief, b"thief"), (friend, b"friend")):
            one, other = (hub, peer) if opened_by == "hub" else (peer, hub)
            await one.send(other.gossip, hello)
            await other.sink.until(lambda other=other, hello=hello: hello in other.sink.bodies)
        hubs.become(Certificates(*files.node(), files.ca, "mpreg"))
        await hub.sink.until(lambda: bool(hub.sink.details))
        assert hub.sink.details == ["the CA of its certificate is not trusted any more"]
        assert friend.transport.stats()["connections_open"] == 1


@pytest.mark.slow_except_first
async def test_who_shows_no_certificate_is_no_node(secured: Any) -> None:
    async with secured() as one, secured() as two:
        one.transport._tls.identify = lambda certificate: None
        with pytest.raises(TransportError, match="expected the certificate of a node, got that of nobody"):
            await one.send(two.gossip, b"x")
        with suppress(TransportError):
            await two.send(one.gossip, b"x")
        await one.sink.until(lambda: len(one.sink.drops) == 2)
        assert one.sink.reasons == ["certificate"] * 2


@pytest.mark.slow
async def test_a_node_hears_that_its_own_certificate_is_refused(secured: Any, files: Any) -> None:
    async with secured() as hub, secured(cert=files.expired()) as node:
        with suppress(TransportError):
            await node.send(hub.gossip, b"hello")
        await node.sink.until(lambda: bool(node.sink.drops))
        assert node.sink.drops == [("gossip", "certificate", hub.gossip, 1)]
        assert node.sink.details == ["it refuses our certificate: certificate expired"]


@pytest.mark.slow
async def test_on_the_routing_plane_each_says_who_it_is(secured: Any, files: Any) -> None:
    async with secured(ROUTING) as hub:
        port, hello = hub.at["routing"].port, b"".join(stream_batches([b"hello"]))
        for number, context in enumerate(
            (tls_context(files.ca), tls_context(files.ca, *files.client("bill", "viewer")))
        ):
            async with await anyio.connect_tcp(
                "127.0.0.1", port, ssl_context=context, tls_standard_compatible=False
            ) as client:
                await client.send(hello)
                await hub.sink.until(lambda number=number: len(hub.sink.frames) == number + 1)
        async with secured() as node:
            await node.transport.send(hub.at["routing"], "routing", [b"hello"])
            await hub.sink.until(lambda: len(hub.sink.frames) == 3)
        assert [(who.subject, who.role, who.is_node) if who else None for who in hub.sink.shown] == [
            None, ("bill", "viewer", False), ("node hub", "admin", True),
        ]  # fmt: skip


@pytest.mark.slow
async def test_an_older_tls_is_refused(secured: Any, files: Any) -> None:
    context = tls_context(files.ca, *files.node())
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    async with secured() as hub:
        with pytest.raises(ssl.SSLError, match=r"(?i)protocol.version"):
            await anyio.connect_tcp(*hub.gossip, ssl_context=context)
        await hub.sink.until(lambda: hub.sink.reasons == ["tls"])


@pytest.mark.slow
@pytest.mark.parametrize("junk", [b"GET / HTTP/1.1\r\n\r\n", b"\x16\x03\x01\xff\xff" + bytes(100), b"\x00" * 70_000])
async def test_junk_ends_its_own_connection_alone(secured: Any, junk: bytes) -> None:
    async with secured() as one, secured() as two:
        async with await anyio.connect_tcp("127.0.0.1", two.gossip.port) as stranger:
            await stranger.send(junk)
        await two.sink.until(lambda: two.sink.reasons == ["tls"])
        await one.send(two.gossip, b"well")
        await two.sink.until(lambda: two.sink.bodies == [b"well"])


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_handshake_that_does_not_end_is_given_up(secured: Any) -> None:
    async with secured(connection_timeout=0.1) as hub:
        with socket.create_connection(hub.gossip):
            await hub.sink.until(lambda: hub.sink.reasons == ["tls"])


@pytest.mark.slow_except_first
async def test_a_connection_that_ends_before_its_first_byte_is_no_dropped_frame(secured: Any) -> None:
    async with secured() as hub, secured() as node:
        for is_reset in (False, True):
            with socket.create_connection(hub.gossip) as visitor:
                if is_reset:
                    visitor.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await hub.sink.until(lambda: len(hub.sink.closed) == 2)
        await node.send(hub.gossip, b"well")
        await hub.sink.until(lambda: hub.sink.bodies == [b"well"])
        assert hub.sink.reasons == []


@pytest.mark.slow
async def test_a_connection_without_a_handshake_ends_with_the_transport(secured: Any) -> None:
    async with secured() as node:
        async with secured() as hub:
            silent = socket.create_connection(hub.gossip)
            await node.send(hub.gossip, b"x")
            await hub.sink.until(lambda: bool(hub.sink.frames))  # so the hub has accepted both
        with silent:
            silent.settimeout(5)
            assert silent.recv(1) == b""


@pytest.mark.slow_except_first
@pytest.mark.usefixtures("virtual_clock")
async def test_handshakes_that_do_not_go_on_make_room_for_the_next_one(
    secured: Any, wait_until: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.handshakes.HANDSHAKES_MAX", 2)
    monkeypatch.setattr("mpreg_transport_tcp.handshakes.EVICT_AFTER_S", 0.05)
    async with secured() as hub, secured() as node:
        with socket.create_connection(hub.gossip), ExitStack() as stack:  # who says nothing needs no place
            for _ in range(2):
                stack.enter_context(socket.create_connection(hub.gossip)).sendall(b"\x16\x03\x01\x01\x00\x01")

            async def are_under_way() -> bool:
                return len(hub.transport._handshakes._began) == 2

            await wait_until(are_under_way)
            await node.send(hub.gossip, b"well")
            await hub.sink.until(lambda: hub.sink.bodies == [b"well"])
            assert hub.sink.reasons == ["tls"]


@pytest.mark.slow
async def test_a_connection_without_a_handshake_makes_room_for_a_member(
    secured: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.transport.connections_max", lambda at_most: 4)
    async with secured(max_connections_per_node=1) as hub, secured() as node:
        with socket.create_connection(hub.gossip) as first, socket.create_connection(hub.gossip):
            await node.send(hub.gossip, b"well")
            await hub.sink.until(lambda: hub.sink.bodies == [b"well"])
            assert hub.sink.drops[0] == ("gossip", "too_many_connections", Endpoint(*first.getsockname()), 1)


@pytest.mark.slow_except_first
async def test_clients_leave_places_for_nodes(secured: Any, files: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.transport.connections_max", lambda at_most: 4)
    async with secured(ROUTING) as hub, secured() as node:
        port, hello, stranger = hub.at["routing"].port, b"".join(stream_batches([b"hello"])), tls_context(files.ca)
        async with AsyncExitStack() as stack:
            for number in range(1, 5):
                come = anyio.connect_tcp("127.0.0.1", port, ssl_context=stranger, tls_standard_compatible=False)
                client = await stack.enter_async_context(await come)
                with suppress(anyio.BrokenResourceError):
                    await client.send(hello)
                await hub.sink.until(lambda number=number: len(hub.sink.frames) + len(hub.sink.drops) == number)
            assert hub.sink.reasons == ["too_many_connections"]
            await node.transport.send(hub.at["routing"], "routing", [b"well"])
            await hub.sink.until(lambda: hub.sink.bodies == [b"hello"] * 3 + [b"well"])
