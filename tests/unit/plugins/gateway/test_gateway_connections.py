"""Which connections to an application the gateway keeps, and for which requests."""

import http.server
import socket
import struct
import threading
from random import Random

import anyio
import h11
import pytest
from anyio.abc import SocketAttribute
from http_peers import response
from real_nodes import until

from mpreg_core import Cluster
from mpreg_gateway.connections import pool, upstreams
from mpreg_gateway.connections.streams import SWEEP_S
from mpreg_gateway.http.http1 import CHUNKED, Body, Reader
from mpreg_gateway.tunnels import stream

pytestmark = pytest.mark.anyio

PATHS = pytest.mark.parametrize("path", ["own", "hubs"])
KEEP_ALIVE = {"keep_alive": 30}
STREAMED = b"HTTP/1.1 200 X\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n"


async def post(client):
    await client.send(b"POST / HTTP/1.1\r\nHost: web.service.mpreg\r\nContent-Length: 1\r\n\r\nx")
    return (await client.read()).status


@pytest.mark.slow_except_first
@PATHS
@pytest.mark.parametrize("sent", [STREAMED, response()], ids=["chunks", "length"])
async def test_no_post_lands_on_a_connection_that_is_being_closed(site, path, sent, monkeypatch):
    async def hang_up(peer, request):
        await peer.finish(request)
        await peer.send(sent)
        await anyio.sleep(0.05)
        return "close"

    monkeypatch.setattr(pool, "PROOF_S", 60)  # a loaded machine may close later
    async with site(path) as it:
        it.app.handle, client = hang_up, await it.client()
        assert ([await post(client) for _ in range(10)], len(it.app.requests)) == ([200] * 10, 10)


@pytest.mark.slow
@PATHS
async def test_posts_share_a_connection_once_the_server_has_kept_one_open(site, path):
    async with site(path) as it:
        client = await it.client()
        while len(it.app.requests) < it.app.connections + 20:
            assert await post(client) == 200


@pytest.mark.slow
@pytest.mark.parametrize("version", ["HTTP/1.0", "HTTP/1.1"])
async def test_a_far_server_with_one_thread_serves_the_gateway_and_others(site, version, monkeypatch):
    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version, log_message = version, lambda *_: None

        def do_POST(self):
            self.rfile.read(1)
            self.wfile.write(response(fields="Connection: close\r\n" * self.close_connection))

    monkeypatch.setattr(pool, "FAR_S", 1e-9)
    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        async with site() as it:
            hub = await it.node("g", "global", "eu", gateway=KEEP_ALIVE)
            await hub.api.register(
                Cluster(id="a", services=["web"], endpoints=[f"http://127.0.0.1:{server.server_port}"])
            )
            client = await it.client()
            for _ in range(2):
                assert [await post(client) for _ in range(5)] == [200] * 5
                async with await anyio.connect_tcp(*server.server_address) as other:
                    await other.send(b"POST / HTTP/1.0\r\n\r\nx")
                    with anyio.fail_after(10):
                        assert b" 200 " in await other.receive()
        server.shutdown()


@pytest.mark.slow
@PATHS
async def test_a_far_server_with_one_thread_is_left_alone_after_its_test(site, path, monkeypatch):
    for name, value in {"FAR_S": 0, "IDLE_S": 1}.items():
        monkeypatch.setattr(pool, name, value)
    async with site(path, KEEP_ALIVE) as it:
        it.app.threads = anyio.Semaphore(1)
        await it.ask()
        await until(lambda: it.app.connections >= 2 and not it.app.open)
        assert (it.app.connections, len(it.app.requests)) == (2, 1)


@pytest.mark.slow
@pytest.mark.parametrize("hangs_up", [False, True])
async def test_a_far_server_has_a_connection_ready_during_a_pause_and_not_for_ever(site, monkeypatch, hangs_up):
    async def handle(peer, request):
        await peer.finish(request)
        await peer.send(response())
        return "close" * hangs_up

    monkeypatch.setattr(pool, "FAR_S", 1e-9)
    monkeypatch.setattr(upstreams, "ACCEPT_S", 10)  # a loaded machine may need longer
    async with site("own", {"keep_alive": 4}) as it:
        it.app.handle = handle
        await it.ask()
        if hangs_up:
            await until(lambda: it.app.connections >= 4 and it.app.open == 1)
        else:
            await anyio.sleep(pool.IDLE_S + 2 * SWEEP_S)
            await it.ask()
            assert it.app.connections == 2, "the first one, and that of the test"
        await until(lambda: not it.app.open)


@pytest.mark.slow
async def test_a_post_after_a_pause_takes_a_connection_once_another_has_outlasted_it(site, monkeypatch):
    monkeypatch.setattr(upstreams, "_rtt_s", lambda *_: 0.1)
    monkeypatch.setattr(upstreams, "ACCEPT_S", 10)
    async with site("own", KEEP_ALIVE) as it:
        client, counts = await it.client(), []
        for pause_s in (0, 2, 1):
            await anyio.sleep(pause_s)
            assert await post(client) == 200
            counts.append(it.app.connections)
        assert counts == [1, 3, 3], "the second is that of the test"
        with anyio.fail_after(10):
            await until(lambda: it.app.open == 1)


@pytest.mark.slow
@pytest.mark.parametrize(("rtt_s", "pause_s"), [(0.2, 0), (0.1, 0.3)])
async def test_steady_posts_to_a_far_server_come_to_share_a_connection(site, monkeypatch, rtt_s, pause_s):
    monkeypatch.setattr(upstreams, "_rtt_s", lambda *_: rtt_s)
    async with site("own") as it:
        client = await it.client()
        with anyio.fail_after(20):
            while len(it.app.requests) < it.app.connections + 3:
                assert await post(client) == 200
                await anyio.sleep(pause_s + 0.01)


@pytest.mark.slow
async def test_without_keep_alive_a_far_server_gets_no_further_connection(site, monkeypatch):
    monkeypatch.setattr(pool, "FAR_S", 0)
    async with site("own") as it:
        await it.ask()
        with anyio.fail_after(10):
            await until(lambda: not it.app.open)
        assert it.app.connections == 1


class Kept:
    """A connection that its server closes `after_s` of idleness. `clock` holds the time."""

    def __init__(self, clock, after_s):
        self.clock, self.ends = clock, clock[0] + after_s

    def is_idle(self):
        return self.clock[0] < self.ends

    def close(self):
        pass


@pytest.mark.parametrize("is_concurrent", [False, True])
@pytest.mark.parametrize(("keep_alive_s", "late_s"), [(0.05, 0), (1, 0), (2, 0), (2, 1), (5, 0), (5, 1)])
def test_no_post_meets_the_end_of_a_keep_alive_time(keep_alive_s, late_s, is_concurrent):
    """A server's timer may be `late_s`. It starts up to 3 s before a large response has arrived."""
    rng, clock, kept, reused, until = Random(0), [0.0], pool.Pool(None, 0, 30), 0, 0
    kept.rtt_s = 0.15
    for step in range(1, 40_000):
        now, kept.is_concurrent = step / 100, is_concurrent
        clock[0] = now
        if step % 25 == 0:
            kept.sweep(now)
        if kept.witnesses and now >= until:
            kept.is_open(kept.witnesses.pop("chunks"), now)
        if rng.random() < 0.01:
            had_witness = bool(kept.witnesses)
            if (taken := kept.take(now, is_repeatable=False)) is not None:
                assert now + kept.rtt_s < taken.ends
                reused += 1
            elif kept.witnesses and not had_witness:
                until = kept.witness_until(kept.witnesses["chunks"], now)
            is_large = keep_alive_s == 5 and rng.random() < 0.3
            connection = Kept(clock, keep_alive_s + late_s * rng.random() - 3 * rng.random() * is_large)
            kept.idle.append(pool.Idle(now, connection, "chunks", is_large * 2**20))
    assert (reused > 100) == (keep_alive_s >= 1)


def test_a_server_that_has_closed_all_connections_is_tested_again():
    clock, kept = [0.0], pool.Pool(None, 0, 30)
    kept.is_concurrent = True
    kept.idle.append(pool.Idle(0, Kept(clock, 5), "chunks"))
    clock[0] = 6
    assert (kept.take(6, is_repeatable=True), kept.linger_s) == (None, 0)


@pytest.mark.slow
async def test_a_tunnel_breaks_only_if_its_hub_is_silent(site, monkeypatch):
    async def trickle(peer, request):
        await peer.send(b"HTTP/1.1 200 X\r\nContent-Length: 100\r\n\r\n")
        for _ in range(40):
            await anyio.sleep(0.05)
            await peer.send(b"x")
        await anyio.sleep_forever()

    monkeypatch.setattr(stream, "TRANSIT_S", 1 - stream.POLL_S)  # the response to each watch is late
    async with site("hubs") as it:
        it.app.handle, client = trickle, await it.client()
        await client.send(b"GET / HTTP/1.1\r\nHost: web.service.mpreg\r\n\r\n")
        with pytest.raises(h11.RemoteProtocolError, match="received 40 bytes"):
            await client.read()


@pytest.mark.slow
@pytest.mark.parametrize("is_talking", [False, True])
async def test_a_tunnel_delivers_the_bytes_that_came_before_a_reset(site, monkeypatch, is_talking):
    async def listen(peer, request):
        await peer.send(b"HTTP/1.1 101 Switching\r\nUpgrade: websocket\r\nConnection: upgrade\r\n\r\n")
        if is_talking:
            await is_sent.wait()
            await anyio.sleep(0.1)
            await peer.send(b"hello")
        heard.append(b"".join([data async for data in peer.stream]))
        return "close"

    async def ask_over_a_thin_link(access, node, service, call, *more):
        if getattr(call, "data", b"") == b"bye":
            is_sent.set()
            await anyio.sleep(0.3)
        return await ask(access, node, service, call, *more)

    heard, is_sent, ask = [], anyio.Event(), stream.ask
    monkeypatch.setattr(stream, "ask", ask_over_a_thin_link)
    async with site("hubs") as it:
        it.app.handle, client = listen, await it.client()
        await client.send(
            b"GET / HTTP/1.1\r\nHost: web.service.mpreg\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
        )
        await client.head(upgrade=[("upgrade", "websocket")])
        await client.send(b"bye")
        await is_sent.wait()
        raw = client.stream.extra(SocketAttribute.raw_socket)
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await anyio.aclose_forcefully(client.stream)
        await until(lambda: heard)
        assert heard == [b"bye"]


@pytest.mark.parametrize("seed", range(20))
def test_chunks_keep_their_content_wherever_the_reads_end(seed):
    rng = Random(seed)
    contents = [rng.choice((b"x", b"1\r\ny\r\n", b"\r\n", b"0\r\n\r\n", b"z" * 26)) for _ in range(30)]
    forms = (b"%x\r\n%b\r\n", b"%x\r\n%b\r\n", b"0%X\r\n%b\r\n", b"%x;a=b\r\n%b\r\n")
    raw = b"".join(rng.choice(forms) % (len(it), it) for it in contents) + b"0\r\n\r\n"
    ends = [at + 1 for at in range(len(raw) - 1) if rng.random() < (0.6 if raw[at] == 10 else 0.1)]
    reader, parser = Reader(None), h11.Connection(h11.SERVER)
    body = Body(reader, CHUNKED, as_chunks=True)
    parser.receive_data(b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
    for start, end in zip([0, *ends], [*ends, len(raw)], strict=True):
        reader.buffer = raw[start:end]
        if part := body.take():
            parser.receive_data(part)
    events = list(iter(parser.next_event, h11.EndOfMessage()))
    assert (b"".join(it.data for it in events[1:]), body.is_complete) == (b"".join(contents), True)
