"""`until_stopped` with real signals: its option, and a program that forks, as a job with `multiprocessing` does."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.integration, pytest.mark.slow]

PROGRAM = """
import multiprocessing, os, signal, sys, threading, time
import anyio
from mpreg_client import sync, until_stopped

codes = []

def job():
    while signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        time.sleep(0.01)
    for _ in range(3):
        child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[5])
        child.start()
        child.terminate()
        child.join()
        codes.append(child.exitcode)
    os.kill(os.getpid(), signal.SIGTERM)

threading.Thread(target=job, daemon=True).start()
sync.until_stopped() if sys.argv[1] == "sync" else anyio.run(until_stopped, backend=sys.argv[1])
print(codes)
"""


@pytest.mark.parametrize("kind", ["sync", "asyncio", "trio"])
def test_a_signal_to_a_forked_child_ends_the_child_and_not_the_program(kind):
    ended = subprocess.run([sys.executable, "-c", PROGRAM, kind], capture_output=True, text=True, check=True)
    assert ended.stdout == "[-15, -15, -15]\n"


LOOPS = """
import os, signal, sys, threading, time
from functools import partial
import anyio
from mpreg_client import sync, until_stopped
from mpreg_client.messages.subscriptions import Subscriptions

def stop():
    while signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        time.sleep(0.01)
    os.kill(os.getpid(), signal.SIGTERM)

feed = (subscriptions := Subscriptions()).add("news")
for options in ({"end_loops": "never"}, {}):
    threading.Thread(target=stop).start()
    sync.until_stopped(**options) if sys.argv[1] == "sync" else anyio.run(partial(until_stopped, **options))
    print(feed.is_stopped)
"""


@pytest.mark.parametrize("kind", ["sync", "asyncio"])
def test_a_program_can_keep_its_loops(kind):
    ended = subprocess.run([sys.executable, "-c", LOOPS, kind], capture_output=True, text=True, check=True)
    assert ended.stdout == "False\nTrue\n"
