"""An import in a thread leaves most of the time to the event loop."""

import sys
import time
from threading import Thread

import pytest

from mpreg_node.builtin.swap import preload


@pytest.fixture
def rests(monkeypatch):
    """How long the import has rested each time."""
    found = []
    monkeypatch.setattr(preload.time, "sleep", found.append)
    return found


def look_for_a_module():
    with pytest.raises(ModuleNotFoundError):
        __import__("mpreg_has_no_such_module")


@pytest.mark.slow
def test_an_import_rests_longer_than_it_works(rests):
    def work():
        began_s = time.thread_time()
        while time.thread_time() < began_s + 0.01:
            pass
        look_for_a_module()

    preload.run_throttled(work)
    assert rests[0] >= 0.01 * preload.RESTS


def test_other_threads_import_without_a_rest(rests):
    def work():
        other = Thread(target=look_for_a_module)
        other.start()
        other.join()

    preload.run_throttled(work)
    assert rests == []


def test_after_an_error_python_imports_as_before():
    before = list(sys.meta_path), sys.getswitchinterval()
    with pytest.raises(ZeroDivisionError):
        preload.run_throttled(lambda: 1 / 0)
    assert (sys.meta_path, sys.getswitchinterval()) == before
