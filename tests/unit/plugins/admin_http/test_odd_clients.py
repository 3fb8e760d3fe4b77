"""Clients that send too much, too early, or half a good-bye. The server of asyncio has code of its own for them."""

import asyncio
from contextlib import suppress

import anyio
import pytest

from mpreg_admin_http.bounds import HEADER_BYTES_MAX
from mpreg_admin_http.server.protocol import HttpConnection

pytestmark = pytest.mark.anyio

PUT = b'PUT /api/state/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 11\r\n\r\n{"value":1}'
LIVEZ = b"GET /livez HTTP/1.1\r\nhost: localhost\r\n\r\n"


@pytest.fixture(params=[False, True], ids=["asyncio", "uvloop"])
def anyio_backend(request):
    if request.param:
        pytest.importorskip("uvloop")
    return "asyncio", {"use_uvloop": request.param}


@pytest.fixture
def connections(monkeypatch):
    """The server's side of each connection."""
    made, connection_made = [], HttpConnection.connection_made

    def noted(self, transport):
        made.append(self)
        connection_made(self, transport)

    monkeypatch.setattr(HttpConnection, "connection_made", noted)
    return made


def hold_writes(node, until):
    """Each write of the node waits for something first."""
    put = node.state.put

    async def held(*given, **named):
        await until()
        return await put(*given, **named)

    node.state.put = held


async def all_of(stream):
    data = b""
    with suppress(anyio.EndOfStream):
        while True:
            data += await stream.receive()
    return data


@pytest.mark.slow
async def test_requests_that_come_early_wait_in_the_network_and_are_all_answered(node, service, connections):
    waiting, many = [], 500

    async def note():
        waiting.append(len(connections[0].buffer))
        await anyio.lowlevel.checkpoint()

    hold_writes(node, note)
    long = PUT.replace(b"host:", b"padding: %b\r\nhost:" % (b"x" * 8000))
    last = LIVEZ.replace(b"host:", b"connection: close\r\nhost:")
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        _, answers = await asyncio.gather(client.send(long * many + last), all_of(client))
    assert answers.count(b"HTTP/1.1 200 ") == many + 1
    assert max(waiting) < 400_000


@pytest.mark.slow
@pytest.mark.parametrize("header", [b"", b"connection: close\r\n"])
async def test_a_client_that_has_sent_all_hears_how_its_write_ended(node, service, monkeypatch, header):
    has_ended, eof_received = anyio.Event(), HttpConnection.eof_received
    monkeypatch.setattr(HttpConnection, "eof_received", lambda self: has_ended.set() or eof_received(self))
    hold_writes(node, has_ended.wait)
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        await client.send(PUT.replace(b"host:", header + b"host:"))
        await client.send_eof()
        assert (await all_of(client)).startswith(b"HTTP/1.1 200 ")


@pytest.mark.slow
async def test_a_stream_ends_with_its_client_also_if_that_has_sent_more(node, service):
    async with service(node) as running:
        async with await anyio.connect_tcp(*running.http) as client:
            await client.send(LIVEZ.replace(b"/livez", b"/api/messages/stream?pattern=x"))
            await client.receive()
            await client.send(b"x")
            await client.send_eof()
            with anyio.fail_after(5):
                await all_of(client)
        while node.watchers("messages"):
            await anyio.lowlevel.checkpoint()


async def test_a_request_with_two_lengths_is_refused_and_nothing_after_it_runs(node, service):
    head = LIVEZ.replace(b"host:", b"content-length: 50\r\ntransfer-encoding: chunked\r\nhost:")
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        await client.send(head + b"0\r\n\r\n" + LIVEZ)
        answer = await all_of(client)
    assert (answer[:13], answer.count(b"HTTP/1.1")) == (b"HTTP/1.1 400 ", 1)


@pytest.mark.slow
async def test_a_connection_that_broke_the_protocol_does_not_break_the_end_of_the_server(node, service, connections):
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        await client.send(LIVEZ)
        await client.receive()
        connections[0].data_received(b"junk\r\n\r\n")
        await running.stop()
        assert (await all_of(client)).count(b"HTTP/1.1 400 ") == 1


@pytest.mark.slow_except_first
async def test_an_answer_that_never_left_is_no_error_in_the_log(node, service, connections, caplog):
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        await client.send(LIVEZ)
        await client.receive()
        connections[0].pause_writing()  # as if the client read nothing
        await client.send(PUT)
        while not connections[0].buffer:
            await asyncio.sleep(0)
        await running.stop()
    assert [line.message for line in caplog.records if line.levelname == "ERROR"] == []


CLOSE = LIVEZ.replace(b"host:", b"connection: close\r\nhost:")
CHUNKED = PUT.partition(b"content-length")[0] + b'transfer-encoding: chunked\r\n\r\nb\r\n{"value":1}\r\n0\r\n\r\n'
H2C = PUT.replace(b"host:", b"Connection: Upgrade, HTTP2-Settings\r\nUpGrade: h2c\r\nHTTP2-Settings: AA\r\nhost:")


def statuses(responses):
    return [int(each[:3]) for each in responses.split(b"HTTP/1.1 ")[1:]]


async def exchange(running, data):
    """Send bytes, and return the statuses of all responses until the server closes."""
    responses = b""
    async with await anyio.connect_tcp(*running.http) as client:
        await client.send(data)
        with anyio.fail_after(10), suppress(anyio.EndOfStream, anyio.BrokenResourceError):
            while True:
                responses += await client.receive()
    return statuses(responses)


MALFORMED = {
    "no host": PUT.replace(b"host: localhost\r\n", b""),
    "two hosts": PUT.replace(b"host:", b"host: localhost\r\nhost:"),
    "space before the colon": PUT.replace(b"content-length:", b"content-length :"),
    "folded line": PUT.replace(b"host:", b"a: b\r\n c\r\nhost:"),
    "bare line feed": PUT.replace(b"host:", b"a: b\nhost:"),
    "null byte": PUT.replace(b"host:", b"a: \0\r\nhost:"),
    "two lengths": PUT.replace(b"host:", b"content-length: 0\r\nhost:"),
    "signed length": PUT.replace(b": 11", b": +11"),
    "other coding": CHUNKED.replace(b"chunked", b"gzip, chunked"),
    "two codings": CHUNKED.replace(b"host:", b"transfer-encoding: gzip\r\nhost:"),
    "bare line feed after a chunk": CHUNKED.replace(b"}\r\n", b"}\n"),
    "tunnel": b"CONNECT / HTTP/1.1\r\nhost: localhost\r\ncontent-length: %d\r\n\r\n%b" % (len(PUT), PUT),
    "long target": PUT.replace(b"/k", b"/k?" + b"x" * HEADER_BYTES_MAX),
    "long header": PUT.replace(b"host:", b"a: %b\r\nhost:" % (b"x" * HEADER_BYTES_MAX)),
    "many headers": PUT.replace(b"host:", b"a: b\r\n" * (HEADER_BYTES_MAX // 6) + b"host:"),
    "many empty lines": b"\r\n" * HEADER_BYTES_MAX + PUT,
    "long trailer": CHUNKED[:-2] + b"a: %b\r\n\r\n" % (b"x" * 2 * HEADER_BYTES_MAX),
    "long chunk extension": CHUNKED.replace(b"\nb\r", b"\nb;%b\r" % (b"x" * 2 * HEADER_BYTES_MAX)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", MALFORMED)
async def test_a_malformed_or_oversized_request_is_refused_and_nothing_runs(node, service, name):
    async with service(node) as running:
        assert await exchange(running, MALFORMED[name] + PUT + CLOSE) == [400]
    assert node.state.revision == 0


async def test_a_head_of_the_largest_size_is_served(node, service):
    padding = b"x" * (HEADER_BYTES_MAX - len(CLOSE) - len(b"a: \r\n"))
    async with service(node) as running:
        assert await exchange(running, CLOSE.replace(b"host:", b"a: %b\r\nhost:" % padding)) == [200]
        assert await exchange(running, CLOSE.replace(b"host:", b"a: x%b\r\nhost:" % padding)) == [400]


@pytest.mark.slow
async def test_a_chunk_may_be_longer_than_a_head_and_hold_empty_lines(node, service):
    body = b'{"value":%b\r\n\r\n1%b}' % (b" " * 5 * HEADER_BYTES_MAX, b"\n" * 5 * HEADER_BYTES_MAX)
    request = CHUNKED.replace(b'b\r\n{"value":1}', b"%x\r\n%b" % (len(body), body))
    async with service(node) as running:
        assert await exchange(running, request + CLOSE) == [200, 200]


async def test_a_trailer_is_no_header_and_space_after_a_value_is_no_part_of_it(node, service):
    request = CHUNKED[:-2].replace(b"localhost", b"localhost \t") + b"origin: http://elsewhere.example\r\n\r\n"
    async with service(node) as running:
        assert await exchange(running, request + CLOSE) == [200, 200]


@pytest.mark.slow
@pytest.mark.parametrize("step", [1, 2, 3, 7, 1000])
async def test_requests_run_one_at_a_time_however_their_bytes_are_split(node, service, connections, step):
    """One of them offers an upgrade to HTTP/2, as curl and Java do. Its body must still be its body."""
    data = PUT + CHUNKED + H2C + b"\r\n" + CHUNKED + CLOSE
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        while not connections:
            await asyncio.sleep(0)
        for start in range(0, len(data), step):
            connections[0].data_received(data[start : start + step])
            assert not connections[0].pipeline
            await asyncio.sleep(0)
        assert statuses(await all_of(client)) == [200] * 5
    assert (await node.state.get("k")).revision == 4


async def test_a_stream_ends_with_its_client_also_if_a_request_waits_behind_it(node, service):
    async with service(node) as running:
        async with await anyio.connect_tcp(*running.http) as client:
            await client.send(LIVEZ.replace(b"/livez", b"/api/messages/stream?pattern=x") + LIVEZ)
            await client.receive()
        with anyio.fail_after(5):
            while node.watchers("messages"):
                await anyio.lowlevel.checkpoint()


@pytest.mark.slow
async def test_no_request_starts_while_the_client_reads_no_responses(node, service, connections):
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        while not connections:
            await asyncio.sleep(0)
        connections[0].pause_writing()
        connections[0].data_received(PUT + CLOSE)
        await anyio.wait_all_tasks_blocked()
        assert node.state.revision == 0
        connections[0].resume_writing()
        assert statuses(await all_of(client)) == [200, 200]
