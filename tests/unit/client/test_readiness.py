"""Waiting for sockets: whoever waits hears that a socket is closed, whenever the wait began."""

import asyncio
import socket
import struct

import anyio
import pytest

from mpreg_core.sockets import Readiness, end_of_turn, running_asyncio_loop, send_all

pytestmark = pytest.mark.anyio


async def test_a_loop_of_asyncio_is_known_in_its_tasks_alone_because_trio_may_be_its_guest(anyio_backend_name):
    found, loop = [], running_asyncio_loop()
    assert (loop is not None) == (anyio_backend_name == "asyncio")
    if loop is not None:
        loop.call_soon(lambda: found.append(running_asyncio_loop()))
        await anyio.wait_all_tasks_blocked()
        assert found == [None]


def test_what_is_called_at_the_end_of_a_turn_may_close_sockets_in_a_program_that_does_not_know_anyio():
    """There, only tasks are known to run on asyncio. anyio asks sniffio, if that is installed."""
    pytest.importorskip("sniffio")

    async def main():
        ended, (ours, theirs) = asyncio.get_running_loop().create_future(), socket.socketpair()
        with ours, theirs:
            readiness = Readiness(ours, lambda: True)
            end_of_turn(None)(lambda: ended.set_result(readiness.stop()))
            async with asyncio.timeout(5):
                await ended

    asyncio.run(main())


async def test_an_error_of_what_is_called_ends_the_wait_with_it():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.setblocking(False)
        theirs.send(b"x")
        readiness = Readiness(ours, lambda: 1 // 0 > 0)
        with pytest.raises(ZeroDivisionError), anyio.fail_after(5):
            await readiness.run()
        readiness.stop()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("sent", [b"", b"x", b"xyz"])
async def test_a_reset_is_seen_although_data_came_before_it(anyio_backend, sent):
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as ours:
        ours.setblocking(False)
        with listener.accept()[0] as theirs:
            theirs.send(sent)
            theirs.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        readiness = Readiness(ours, lambda: ours.recv(1) == b"")
        with pytest.raises(ConnectionResetError), anyio.fail_after(5):
            await readiness.run()
        readiness.stop()


@pytest.mark.slow
async def test_a_write_that_begins_between_the_end_of_reading_and_the_close_ends(anyio_backend):
    """Else libuv finds a closed socket among those that it watches, and ends the process: any peer could do that."""
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    readiness = Readiness(ours, lambda: ours.recv(1) == b"")
    ended = []

    async def write():
        try:
            await send_all(ours, b"x" * 10_000_000)
        except OSError:
            ended.append("write")

    with theirs:
        theirs.shutdown(socket.SHUT_WR)
        await readiness.run()
        with anyio.fail_after(5):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(write)
                await anyio.wait_all_tasks_blocked()
                readiness.stop()
                ours.close()
    assert ended == ["write"]
    readiness.stop()


async def test_a_write_that_waits_for_room_survives_a_pause_of_reading(anyio_backend):
    ours, theirs = socket.socketpair()
    with ours, theirs, anyio.fail_after(5):
        ours.setblocking(False)
        theirs.setblocking(False)
        readiness, left = Readiness(ours, lambda: True), 2_000_000
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(send_all, ours, bytes(left))
            await anyio.wait_all_tasks_blocked()
            theirs.send(b"x")
            await readiness.run()
            while left:
                await anyio.wait_readable(theirs)
                left -= len(theirs.recv(left))
        readiness.stop()


async def test_a_sound_socket_is_not_registered_again(anyio_backend, monkeypatch):
    monkeypatch.setattr("mpreg_core.sockets.readiness.CHECK_S", 0)
    renewals, (ours, theirs) = [], socket.socketpair()
    with ours, theirs, anyio.fail_after(5):
        ours.setblocking(False)
        theirs.send(b"some bytes.")
        readiness = Readiness(ours, lambda: ours.recv(1) == b".")
        readiness.renew = lambda: renewals.append(True)
        await readiness.run()
        readiness.stop()
    assert not renewals
