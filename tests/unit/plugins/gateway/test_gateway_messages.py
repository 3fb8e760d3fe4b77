"""Requests and responses pass the gateway unchanged, directly and through the hubs."""

from hashlib import sha256
from random import Random

import anyio
import h11
import pytest
from http_peers import connected, response
from real_nodes import until

pytestmark = pytest.mark.anyio

PATHS = pytest.mark.parametrize("path", ["own", "hubs"])
HOST = b"Host: web.service.mpreg\r\n"
CHUNKS = b"POST / HTTP/1.1\r\n" + HOST + b"Transfer-Encoding: chunked\r\n\r\n"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00"


def answering(raw, then=None):
    async def handle(peer, request):
        await peer.finish(request)
        await peer.send(raw)
        return then

    return handle


@pytest.mark.slow
@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_only_hop_by_hop_and_forwarded_fields_change(site, path):
    async with site(path) as it:
        client, page = await it.client(), b"<h1>not \xff here</h1>"
        sent = b"Set-Cookie: a=1\r\ncontent-TYPE: text/html\r\nSet-Cookie: b=2\r\nContent-Length: 19\r\n"
        hop = b"Connection: x-hop\r\nX-Hop: 1\r\nKeep-Alive: timeout=5\r\n"
        it.app.handle = answering(b"HTTP/1.1 404 Not Around\r\n" + hop + sent + b"\r\n" + page)
        fields = "X-A: 1\r\nAuthorization: Bearer mine\r\nx-a: 2\r\nX-Empty: \r\n"
        hops = "Connection: X-Hop, host, content-length\r\nX-Hop: 1\r\nTE: gzip\r\nProxy-Authorization: Bearer x\r\n"
        for method in ("GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "PROPFIND", "FROBNICATE"):
            got = await client.ask("web", method, "/a%2Fb//../c?q=1&q=%20+", fields + hops, b"\0\xff")
            request = it.app.requests[-1]
            assert (request.head.method.decode(), request.body) == (method, b"\0\xff")
            assert (got.status, got.head.reason, got.body) == (404, b"Not Around", page)
        assert request.head.target == b"/a%2Fb//../c?q=1&q=%20+"
        assert b"".join(b"%b: %b\r\n" % each for each in got.fields) == sent
        assert "".join(f"{name.decode()}: {value.decode()}\r\n" for name, value in request.fields) == (
            f"Host: web.service.mpreg\r\n{fields}Content-Length: 2\r\n"
            "X-Forwarded-For: 127.0.0.1\r\nX-Forwarded-Host: web.service.mpreg\r\nX-Forwarded-Proto: http\r\n"
            "X-Forwarded-Port: 80\r\nX-Real-Ip: 127.0.0.1\r\n"
            'Forwarded: for=127.0.0.1;host="web.service.mpreg";proto=http;by=_mpreg\r\n'
        )
        await client.ask(fields=f"traceparent: {TRACE}\r\n")
        assert it.app.requests[-1].values("traceparent") == [TRACE]
        assert it.app.connections < 9, "connections to the application are reused"
        await until(lambda: it.count("requests", path="hubs" if path == "hubs" else "direct") == 9)


@pytest.mark.slow_except_first
@PATHS
async def test_each_framing_of_a_response_keeps_the_connection_in_step(site, path):
    trailers = b"3\r\nabc\r\n2;x=y\r\nde\r\n0\r\nX-Sum: 5\r\n\r\n"
    cases = [
        ("HEAD", b"HTTP/1.1 200 OK\r\nContent-Length: 500\r\n\r\n", None, (200, b"", ["500"], [], [])),
        ("GET", b"HTTP/1.1 200 OK\nX : a\n b\nContent-Length: 4\n\n\r\n\r\n", None, (200, b"\r\n\r\n", ["4"], [], [])),
        ("HEAD", CHUNKED, None, (200, b"", [], [], [])),
        ("GET", b"HTTP/1.1 204 No Content\r\n\r\n", None, (204, b"", [], [], [])),
        ("GET", b"HTTP/1.1 304 Not Modified\r\nContent-Length: 7\r\n\r\n", None, (304, b"", ["7"], [], [])),
        ("GET", CHUNKED + trailers, None, (200, b"abcde", [], [(b"X-Sum", b"5")], [])),
        ("GET", b"HTTP/1.0 200 OK\r\n\r\nuntil the end", "close", (200, b"until the end", [], [], [])),
        ("GET", b"HTTP/1.1 103 Early Hints\r\n\r\n" + response(500, b"!"), None, (500, b"!", ["1"], [], [103])),
    ]
    async with site(path) as it:
        client = await it.client()
        for method, raw, then, expected in cases:
            it.app.handle = answering(raw, then)
            got = await client.ask(method=method)
            assert (got.status, got.body, got.values("content-length"), got.trailers, got.interim) == expected
        assert len(it.app.requests) == len(cases), "a response is never retried"
        it.app.handle = answering(CHUNKED + trailers)
        await client.send(b"GET / HTTP/1.0\r\n" + HOST + b"\r\n")
        got = await client.read()
        assert (got.body, got.values("transfer-encoding"), await client.is_closed()) == (b"abcde", [], True)


@pytest.mark.slow
async def test_pipelined_requests_are_answered_in_order_however_they_are_split(site):
    chunks = CHUNKS + b"6\r\n\r\n\r\n\n\r\r\n1;e\r\nx\r\n0\r\nX-Sum: 7\r\n\r\n"
    raw = chunks + b"PUT /2 HTTP/1.1\r\n" + HOST + b"Content-Length: 2\r\n\r\nhi" + CHUNKS + b"0\r\n\r\n"

    async def echo(peer, request):
        await peer.finish(request)
        await peer.send(response(200, request.body + b"".join(value for _, value in request.trailers)))

    async with site("own") as it:
        it.app.handle, client = echo, await it.client()
        for cut in (len(raw) - 1, 5, *range(len(chunks) - 20, len(chunks) + 2)):
            await client.send(raw[:cut])
            await anyio.sleep(0.002)
            await client.send(raw[cut:])
            assert [(await client.read()).body for _ in range(3)] == [b"\r\n\r\n\n\rx7", b"hi", b""], cut


@pytest.mark.slow
@PATHS
async def test_bodies_stream_in_both_directions_at_the_same_time(site, path):
    async def echo(peer, request):
        await peer.send(CHUNKED)
        for _ in range(3):
            await peer.send(b"4\r\n%b\r\n" % (await peer.part()).upper())
        await peer.finish(request)
        await peer.send(b"0\r\n\r\n")

    async with site(path) as it:
        it.app.handle, client = echo, await it.client()
        await client.send(CHUNKS)
        got = await client.head()
        for word in (b"ping", b"pong", b"done"):
            await client.send(b"4\r\n%b\r\n" % word)
            assert await client.part() == word.upper()
        await client.send(b"0\r\n\r\n")
        await client.finish(got)
        del it.app.handle
        assert (await client.ask()).body == b"web-1"


@pytest.mark.slow
@PATHS
@pytest.mark.parametrize("direction", ["up", "down"])
async def test_a_reader_that_waits_holds_back_the_writer_and_loses_nothing(site, path, direction):
    block, blocks, written, may_read, digests = Random(1).randbytes(1 << 20), 48, [], anyio.Event(), []
    length = b"Content-Length: %d\r\n\r\n" % (blocks * len(block))

    async def write(peer, head):
        await peer.send(head + length)
        for number in range(blocks):
            await peer.send(block)
            written.append(number)

    async def read(peer, request=None):
        await may_read.wait()
        digest, left = sha256(), blocks * len(block)
        while left:
            digest.update(part := await peer.part())
            left -= len(part)
        digests.append(digest.digest())
        return "close"

    async with site(path) as it:
        client = await it.client()
        if direction == "up":
            it.app.handle = read
            it.tasks.start_soon(write, client, b"PUT / HTTP/1.1\r\n" + HOST)
        else:
            it.app.handle = lambda peer, request: write(peer, b"HTTP/1.1 200 OK\r\n")
            await client.send(b"GET / HTTP/1.1\r\n" + HOST + b"\r\n")
            await client.head()
            it.tasks.start_soon(read, client)
        await until(lambda: it.app.requests)
        before = -1
        while before != len(written):  # until the buffers of the sockets are full
            before = len(written)
            await anyio.sleep(0.15)
        assert len(written) < blocks
        may_read.set()
        await until(lambda: digests, 40)
        assert digests == [sha256(block * blocks).digest()]


@pytest.mark.slow
@PATHS
async def test_the_application_decides_about_expect_100_continue(site, path):
    async def handle(peer, request):
        if request.head.target == b"/no":
            await peer.send(response(413))
            return "close"
        await peer.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        await peer.send(response(201, (await peer.finish(request)).body))

    head = b" HTTP/1.1\r\n" + HOST + b"Expect: 100-continue\r\nContent-Length: 4\r\n\r\n"
    async with site(path) as it:
        it.app.handle, client = handle, await it.client()
        await client.send(b"PUT /yes" + head)
        got = await client.head()
        assert got.status == 100
        await client.send(b"body")
        assert ((await client.finish(got)).status, got.body) == (201, b"body")
        await client.send(b"PUT /no" + head)
        got = await client.read()
        assert (got.status, got.interim, got.values("connection"), await client.is_closed()) == (
            413,
            [],
            ["close"],
            True,
        )


@pytest.mark.slow
@PATHS
async def test_a_client_that_leaves_closes_the_connection_to_the_application(site, path):
    async def handle(peer, request):
        if request.head.target == b"/events":
            await peer.send(CHUNKED + b"1\r\na\r\n")
        await peer.finish(request)
        await peer.is_closed()
        return "close"

    waiting, streaming = (b"GET %b HTTP/1.1\r\n%b\r\n" % (target, HOST) for target in (b"/", b"/events"))
    async with site(path) as it:
        it.app.handle = handle
        for number, raw in enumerate((waiting, streaming, CHUNKS + b"1\r\na\r\n"), 1):
            async with connected(it.port) as client:
                await client.send(raw)
                await until(lambda number=number: len(it.app.requests) == number)
            await until(lambda: not it.app.open)
        await until(lambda: not it.gateway.api.feature("gateway").in_flight)


@pytest.mark.slow_except_first
@PATHS
async def test_a_websocket_passes_and_an_upgrade_to_http2_is_ignored(site, path):
    async def echo(peer, request):
        await peer.send(b"HTTP/1.1 101 Switching\r\nUpgrade: websocket\r\nConnection: upgrade\r\nX-Key: k\r\n\r\nhello")
        async for data in peer.stream:
            await peer.send(data.upper())
        await peer.send(b"bye")
        return "close"

    async with site(path) as it:
        client = await it.client()
        assert (await client.ask(fields="Connection: Upgrade\r\nUpgrade: h2c\r\n", body=b"x")).status == 200
        assert (it.app.requests[0].values("upgrade"), it.app.requests[0].body) == ([], b"x")
        it.app.handle = echo
        await client.send(
            b"GET /ws HTTP/1.1\r\n" + HOST + b"Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket\r\n\r\n"
        )
        got = await client.head(upgrade=[("upgrade", "websocket")])
        assert (got.status, got.values("upgrade"), got.values("x-key")) == (101, ["websocket"], ["k"])
        assert it.app.requests[-1].values("upgrade") == ["websocket"]
        await client.send(b"\x81abc")
        await client.stream.send_eof()
        assert client.rest + b"".join([data async for data in client.stream]) == b"hello\x81ABCbye"
        assert (await it.ask()).status == 502, "a switch that nobody asked for"


@pytest.mark.slow
@PATHS
async def test_a_broken_response_is_never_passed_off_as_whole(site, path):
    invalid = [
        b"SSH-2.0-OpenSSH\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\nab",
        b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nX: " + b"a" * 70_000 + b"\r\n\r\n",
    ]
    async with site(path, gateway={"timeout": 0.3}) as it:
        it.app.handle = lambda peer, request: anyio.sleep_forever()
        got = await it.ask()
        assert (got.status, got.values("x-mpreg-error"), len(it.app.requests)) == (504, ["timeout"], 1)
    async with site(path) as it:
        for raw in invalid:
            it.app.handle = answering(raw, "close")
            got = await it.ask()
            assert (got.status, got.values("x-mpreg-error")) == (502, ["bad_gateway"]), raw[:50]
        for raw in (CHUNKED + b"5\r\nab", b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab"):
            it.app.handle = answering(raw, "close")
            with pytest.raises(h11.RemoteProtocolError):
                await it.ask()
        await until(lambda: it.count("responses_cut_off") == 2)
