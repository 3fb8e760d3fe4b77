"""Clients that send too much, too early, or half a good-bye. The server of asyncio has code of its own for them."""

import asyncio
from contextlib import suppress

import anyio
import h11
import pytest

from mpreg_admin_http import on_asyncio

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
    made, connection_made = [], on_asyncio._Connection.connection_made

    def noted(self, transport):
        made.append(self)
        connection_made(self, transport)

    monkeypatch.setattr(on_asyncio._Connection, "connection_made", noted)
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


async def test_requests_that_come_early_wait_in_the_network_and_are_all_answered(node, service, connections):
    waiting, many = [], 500

    async def note():
        waiting.append(connections[0]._ahead())
        await anyio.lowlevel.checkpoint()

    hold_writes(node, note)
    long = PUT.replace(b"host:", b"padding: %b\r\nhost:" % (b"x" * 8000))
    last = LIVEZ.replace(b"host:", b"connection: close\r\nhost:")
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        _, answers = await asyncio.gather(client.send(long * many + last), all_of(client))
    assert answers.count(b"HTTP/1.1 200 ") == many + 1
    assert max(waiting) < 400_000


@pytest.mark.parametrize("header", [b"", b"connection: close\r\n"])
async def test_a_client_that_has_sent_all_hears_how_its_write_ended(node, service, monkeypatch, header):
    has_ended, eof_received = anyio.Event(), on_asyncio._Connection.eof_received
    monkeypatch.setattr(on_asyncio._Connection, "eof_received", lambda self: has_ended.set() or eof_received(self))
    hold_writes(node, has_ended.wait)
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        await client.send(PUT.replace(b"host:", header + b"host:"))
        await client.send_eof()
        assert (await all_of(client)).startswith(b"HTTP/1.1 200 ")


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


async def test_a_connection_that_broke_the_protocol_does_not_break_the_end_of_the_server(node, service, connections):
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        await client.send(LIVEZ)
        await client.receive()
        with pytest.raises(h11.LocalProtocolError):  # as a late 400 does, while unread answers keep it open
            connections[0].conn.send(h11.EndOfMessage())
        await running.stop()
        assert await all_of(client) == b""


async def test_an_answer_that_never_left_is_no_error_in_the_log(node, service, connections, caplog):
    async with service(node) as running, await anyio.connect_tcp(*running.http) as client:
        await client.send(LIVEZ)
        await client.receive()
        connections[0].pause_writing()  # as if the client read nothing
        await client.send(PUT)
        while not connections[0].flow._is_writable_event._waiters:
            await asyncio.sleep(0)
        await running.stop()
    assert [line.message for line in caplog.records if line.levelname == "ERROR"] == []
