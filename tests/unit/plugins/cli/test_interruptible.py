"""Ctrl-C ends a long wait, also if its signal interrupts no system call."""

import errno
import socket
import subprocess
import sys
from contextlib import ExitStack

import httpcore2
import pytest

from mpreg_cli.common import interruptible

LATE_SIGNAL = """
import _thread, os, signal, threading, time
from mpreg_cli.__main__ import main
signal.signal(signal.SIGINT, signal.default_int_handler)
threading.Thread(target=lambda: (os.read(0, 1), time.sleep(0.3), _thread.interrupt_main()), daemon=True).start()
main()
"""
"""Once the command blocks, its handler becomes pending, as after a signal that came just before the system call."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("args", "response"),
    [
        (("subscribe", "a"), b"content-type: text/event-stream\r\n\r\ndata: {}\n\n"),
        (("members", "--watch", "600"), b'content-length: 15\r\n\r\n{"members": []}'),
    ],
    ids=["a stream", "a watch"],
)
def test_a_pending_interrupt_ends_a_command_that_waits(args, response):
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        command = [sys.executable, "-c", LATE_SIGNAL, *args, "--api", f"127.0.0.1:{server.getsockname()[1]}"]
        process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        stack.callback(process.kill)
        connection = stack.enter_context(server.accept()[0])
        connection.recv(65536)
        connection.sendall(b"HTTP/1.1 200 OK\r\n" + response)
        assert process.stdout.readline()
        process.stdin.close()
        assert process.wait(30) == 130


@pytest.mark.parametrize(("cause", "steps_s"), [(None, [0.5, 0.5, 0.25]), (errno.ETIMEDOUT, [0.5])])
def test_a_read_ends_at_its_timeout_or_when_the_connection_is_lost(monkeypatch, cause, steps_s):
    waited_s = []
    monkeypatch.setattr(interruptible.time, "monotonic", lambda: sum(waited_s))

    def read(max_bytes, timeout):
        waited_s.append(timeout)
        raise httpcore2.ReadTimeout from TimeoutError(cause, "timed out")

    with pytest.raises(httpcore2.ReadTimeout):
        interruptible.reader(read)(1, 1.25)
    assert waited_s == steps_s
