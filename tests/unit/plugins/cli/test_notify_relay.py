"""A server's sd_notify(3) messages reach the service manager as they were sent."""

import os
import socket
import sys
from contextlib import closing, suppress

import anyio
import pytest

from mpreg_cli.services.serve.notify_relay import NotifyRelay

pytestmark = [pytest.mark.anyio, pytest.mark.skipif(sys.platform != "linux", reason="needs SO_PASSCRED")]


def datagram_socket():
    return socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)


@pytest.fixture
def manager(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # a socket's path must be short
    monkeypatch.setenv("NOTIFY_SOCKET", "notify")
    with datagram_socket() as made:
        made.bind("notify")
        yield made


@pytest.fixture
def relay(manager):
    with closing(NotifyRelay()) as made:
        yield made
    assert not os.path.exists(made.env["NOTIFY_SOCKET"])


@pytest.fixture
def server(relay):
    with datagram_socket() as made:
        made.connect(relay.env["NOTIFY_SOCKET"])
        yield made


@pytest.mark.parametrize(
    ("text", "count", "changed"),
    [
        (b"FDSTORE=1\nFDNAME=http\nFDPOLL=0\n", 253, None),
        (b"FDSTOREREMOVE=1\nFDNAME=http", 0, None),
        (b"BARRIER=1", 1, None),
        pytest.param(b"X_FUTURE=\xff\r\x0c" + b"x" * 5000, 1, None, id="unknown"),
        (b"READY=1\nMAINPID=7\nFDSTORE=1", 1, (b"FDSTORE=1", 1)),
        (b"MAINPIDFD=1\nSTATUS=up", 1, (b"STATUS=up", 0)),
    ],
)
async def test_a_message_arrives_with_its_descriptors_and_no_copy_stays(manager, relay, server, text, count, changed):
    kept, sent = socket.socketpair()
    with kept:
        with sent:
            socket.send_fds(server, [text], [sent.fileno()] * count)
        await relay.flush(0)
        heard, descriptors, *_ = socket.recv_fds(manager, 8192, 253)
        for descriptor in descriptors:
            os.close(descriptor)
        assert (heard, len(descriptors)) == (changed or (text, count))
        assert kept.recv(1, socket.MSG_DONTWAIT) == b""


async def test_a_message_outlasts_a_busy_manager_and_the_end_of_the_server(manager, relay, server):
    with suppress(BlockingIOError):
        while True:
            with datagram_socket() as other:
                other.sendto(b"WATCHDOG=1", "notify")
    server.send(b"ERRNO=2")
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(relay.run, 0)
        for _ in range(20):
            await anyio.lowlevel.checkpoint()
        tasks.cancel_scope.cancel()
    with suppress(BlockingIOError):
        while True:
            assert manager.recv(64) == b"WATCHDOG=1"
    await relay.flush(0)
    assert manager.recv(64) == b"ERRNO=2"


def test_a_server_reaches_a_manager_outside_its_virtual_machine_itself(monkeypatch):
    monkeypatch.setenv("NOTIFY_SOCKET", "vsock:2:9")
    with closing(NotifyRelay()) as relay:
        assert relay.env["NOTIFY_SOCKET"] == "vsock:2:9"
