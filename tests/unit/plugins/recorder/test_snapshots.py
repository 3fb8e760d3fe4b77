"""A child process writes a copy of the node."""

import errno
import os
import signal
import socket
import subprocess
import sys
import time
import warnings
from contextlib import suppress
from threading import Lock

import pytest
from free_ports import free_ports

from mpreg_core.sockets import not_inherited
from mpreg_recorder import snapshots
from mpreg_recorder.snapshots import Snapshot


@pytest.fixture
def other_child():
    """A process that has nothing to do with mpreg. It ends when the test does."""
    end, own = os.pipe()
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # other tests have left threads
        child = os.fork()
    if not child:
        os.close(own)
        os.read(end, 1)
        os._exit(0)
    yield child
    os.close(own)
    os.close(end)
    os.waitpid(child, 0)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("place", [(os, "fork"), (snapshots, "mkstemp")])
def test_a_copy_that_cannot_begin_ends_no_process(place, other_child, monkeypatch):
    killed = []

    def fails(**_):
        raise OSError(errno.EAGAIN, "there is no room")

    monkeypatch.setattr(os, "kill", lambda *given: killed.append(given))
    monkeypatch.setattr(*place, fails)
    with suppress(OSError):
        Snapshot("a node")
    assert killed == []


def wait_for(snapshot):
    while not snapshot.poll():
        pass


@pytest.mark.slow
def test_a_copy_that_failed_says_why(monkeypatch):
    with pytest.raises(OSError, match="could not be copied: TypeError"):
        wait_for(Snapshot(Lock()))
    monkeypatch.setattr(snapshots, "Freezer", lambda _: signal.raise_signal(signal.SIGKILL))
    with pytest.raises(OSError, match="the signal 9 ended the child process"):
        wait_for(Snapshot("a node"))
    monkeypatch.setattr(snapshots, "Freezer", lambda _: signal.default_int_handler(signal.SIGTERM, None))
    with pytest.raises(OSError, match="could not be copied: KeyboardInterrupt"):
        wait_for(Snapshot("a node"))


@pytest.mark.slow
def test_a_program_that_ends_before_its_first_poll_says_nothing():
    program = "import time, mpreg_recorder.snapshots as s; kept = s.Snapshot('a node'); time.sleep(0.3)"
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert (ended.stdout, ended.stderr) == ("", "")


def delay_children(monkeypatch, delay):
    """Make the child of a fork call `delay` first, as if a busy machine did not schedule it."""
    fork = os.fork

    def delayed():
        if not (child := fork()):
            delay()
        return child

    monkeypatch.setattr(os, "fork", delayed)


@pytest.mark.slow
def test_a_port_that_is_closed_after_a_snapshot_is_free_although_the_child_starts_late(monkeypatch):
    delay_children(monkeypatch, lambda: time.sleep(0.2))
    monkeypatch.setattr(snapshots, "CLOSE_S", 60)
    address = ("127.0.0.1", *free_ports(1))
    with socket.create_server(address):
        snapshot = Snapshot("a node")
    socket.create_server(address).close()
    wait_for(snapshot)


@pytest.mark.slow
def test_a_child_that_does_not_start_holds_up_no_node_and_may_still_finish(monkeypatch):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        delay_children(monkeypatch, lambda: theirs.recv(1))
        snapshot = Snapshot("a node")
        assert not snapshot.poll()
        ours.send(b".")
        wait_for(snapshot)
    assert b"a node" in snapshot.read(0, 100)


@pytest.mark.slow
def test_the_node_does_not_wait_for_its_child_to_detach_each_socket_but_other_children_still_do_that():
    class Kind:
        def __reduce__(self):
            return str, (f"detached {len(detached)}",)

    detached = []
    with not_inherited(socket.socket()), pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "dup2", lambda *given, **named: detached.append(given))
        wait_for(snapshot := Snapshot(Kind()))
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            if not (child := os.fork()):
                os._exit(0 if detached else 1)
    assert os.waitpid(child, 0)[1] == 0
    assert b"detached 0" in snapshot.read(0, 100)
