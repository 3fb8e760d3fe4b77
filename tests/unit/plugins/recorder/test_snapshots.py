"""A child process writes a copy of the node."""

import errno
import os
import signal
import subprocess
import sys
from contextlib import suppress
from threading import Lock

import pytest

from mpreg_recorder import snapshots
from mpreg_recorder.snapshots import Snapshot


@pytest.fixture
def other_child():
    """A process that has nothing to do with mpreg. It ends when the test does."""
    end, own = os.pipe()
    child = os.fork()
    if not child:
        os.close(own)
        os.read(end, 1)
        os._exit(0)
    yield child
    os.close(own)
    os.close(end)
    os.waitpid(child, 0)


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


def test_a_copy_that_failed_says_why(monkeypatch):
    with pytest.raises(OSError, match="could not be copied: TypeError"):
        wait_for(Snapshot(Lock()))
    monkeypatch.setattr(snapshots, "Freezer", lambda _: signal.raise_signal(signal.SIGKILL))
    with pytest.raises(OSError, match="the signal 9 ended the child process"):
        wait_for(Snapshot("a node"))
    monkeypatch.setattr(snapshots, "Freezer", lambda _: signal.default_int_handler(signal.SIGTERM, None))
    with pytest.raises(OSError, match="could not be copied: KeyboardInterrupt"):
        wait_for(Snapshot("a node"))


def test_a_program_that_ends_before_its_first_poll_says_nothing():
    program = "import time, mpreg_recorder.snapshots as s; kept = s.Snapshot('a node'); time.sleep(0.3)"
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert (ended.stdout, ended.stderr) == ("", "")
