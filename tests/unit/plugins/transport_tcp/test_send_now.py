"""Writing at once: what needs no waiting, whole and in order with what had to wait, plain and over TLS."""

import socket
from contextlib import suppress
from functools import partial
from typing import Any

import anyio
import pytest
from certificates import files

from mpreg_core import Endpoint, TransportContext
from mpreg_core.limits import FRAME_BYTES_MAX
from mpreg_node.security.certificates import Certificates
from mpreg_transport_tcp.options import TcpOptions
from mpreg_transport_tcp.plugin import SPEC

__all__ = ["files"]

pytestmark = pytest.mark.anyio


@pytest.fixture(params=["plain", "tls"])
def made(request: Any, serve: Any, files: Any) -> Any:
    """`async with made(**options) as node`."""

    def serving(**options: Any) -> Any:
        if request.param == "plain":
            return serve(**options)
        tls = Certificates(*files.node(), files.ca, "mpreg")
        return serve(create=partial(SPEC.create, TransportContext(tls=tls), TcpOptions(**options)))

    return serving


@pytest.mark.slow_except_first
async def test_without_a_connection_nothing_is_taken(made: Any) -> None:
    async with made() as one, made() as two:
        assert not one.transport.send_now(two.gossip, "gossip", [b"early"])
        await one.send(two.gossip, b"first")
        assert one.transport.send_now(two.gossip, "gossip", [b"second", b"third"])
        await two.sink.until(lambda: two.sink.bodies == [b"first", b"second", b"third"])
        source = two.sink.frames[0][1]
        assert two.transport.send_now(source, "gossip", [b"back"])
        await one.sink.until(lambda: one.sink.bodies == [b"back"])
        assert one.transport.stats()["frames_out"] == 3


@pytest.mark.slow
async def test_a_peer_that_is_slow_is_not_written_to_beyond_what_it_takes(made: Any) -> None:
    async with made() as one, made() as two:
        await one.send(two.gossip, b"begin")
        await two.sink.until(lambda: two.sink.bodies == [b"begin"])
        sent = [b"begin"]
        frames = [b"%06d" % number + bytes(1_000) for number in range(64)]
        for _ in range(10_000):  # nobody reads meanwhile: this task does not let go
            if not one.transport.send_now(two.gossip, "gossip", frames):
                break
            sent += frames
        else:
            pytest.fail("it takes everything")
        await two.sink.until(lambda: two.sink.bodies == sent)  # what did not fit follows by itself
        await one.send(two.gossip, b"waited")
        await one.send(two.gossip, b"end")
        await two.sink.until(lambda: two.sink.bodies[-1] == b"end")
        assert two.sink.bodies == [*sent, b"waited", b"end"]


@pytest.mark.slow_except_first
async def test_what_was_taken_arrives_when_a_transport_closes(made: Any) -> None:
    async with made() as two:
        async with made() as one:
            await one.send(two.gossip, b"begin")
            count = 1
            while one.transport.send_now(two.gossip, "gossip", [bytes(100_000)]):
                count += 1
            await one.transport.close()
        await two.sink.until(lambda: len(two.sink.frames) == count)
        assert two.sink.reasons == []


@pytest.mark.slow_except_first
@pytest.mark.parametrize("frames", [[b""], [b"a", b""], [bytes(FRAME_BYTES_MAX + 1)], [bytes(100_000)] * 3])
async def test_what_is_no_frame_or_more_than_one_write_is_left_to_send(made: Any, frames: Any) -> None:
    async with made() as one, made() as two:
        await one.send(two.gossip, b"begin")
        assert not one.transport.send_now(two.gossip, "gossip", frames)
        assert one.transport.send_now(two.gossip, "gossip", [b"end"])
        await two.sink.until(lambda: two.sink.bodies == [b"begin", b"end"])


@pytest.mark.slow_except_first
async def test_a_connection_that_broke_takes_nothing(made: Any) -> None:
    async with made() as one:
        async with made() as two:
            await one.send(two.gossip, b"begin")
            await two.sink.until(lambda: two.sink.bodies == [b"begin"])
        with anyio.fail_after(10):
            while one.transport.send_now(two.gossip, "gossip", [b"late"]):
                await anyio.sleep(0.005)
        assert not one.transport.send_now(two.gossip, "gossip", [b"late"])


async def test_a_peer_whose_buffers_are_full_to_the_last_byte_takes_nothing(serve: Any) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        peer = Endpoint(*server.getsockname())
        async with serve() as one:
            await one.transport.send(peer, "gossip", [b"x"])
            with suppress(BlockingIOError):
                while one.transport._outbound["gossip", peer]._socket.send(bytes(100_000)):
                    pass
            assert not one.transport.send_now(peer, "gossip", [b"y"])
            assert one.transport.stats()["frames_out"] == 1


async def test_nothing_gets_between_the_pieces_of_a_write_that_waits(serve: Any) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        peer = Endpoint(*server.getsockname())
        async with serve() as one:
            one.group.start_soon(one.transport.send, peer, "gossip", [bytes(1_000_000)] * 16)
            with anyio.fail_after(10):
                await anyio.wait_readable(server)
            reader, _ = server.accept()
            with reader:
                await anyio.wait_readable(reader)
                await anyio.wait_all_tasks_blocked()
                for _ in range(20):  # there is room again, and the write that waits has not noticed yet
                    assert reader.recv(100_000)
                    assert not one.transport.send_now(peer, "gossip", [b"between"])
                one.group.cancel_scope.cancel()


async def test_a_reset_that_nobody_noticed_yet_takes_nothing_and_is_evidence(serve: Any) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        peer = Endpoint(*server.getsockname())
        async with serve() as one:
            await one.transport.send(peer, "gossip", [b"x"])
            accepted, _ = server.accept()
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            accepted.close()
            assert not one.transport.send_now(peer, "gossip", [b"y"])
            assert one.sink.evidence == [(peer, "reset")]


async def test_a_transport_that_does_not_serve_takes_nothing(serve: Any) -> None:
    assert not SPEC.create(TransportContext(), TcpOptions()).send_now(Endpoint("127.0.0.1", 1), "gossip", [b"x"])
