"""The watchdog interrupts a call that blocks, and leaves nothing behind."""

import signal
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from mpreg_node.features.requests.balancing.guard import BalancerInterrupt, GuardedCalls
from mpreg_node.runtime import balancer_watchdog
from mpreg_node.runtime.balancer_watchdog import BalancerWatchdog

PATIENCE_S = 10


@pytest.fixture(autouse=True)
def quick(monkeypatch):
    monkeypatch.setattr(balancer_watchdog, "SAMPLE_S", 0.002)


def loop(calls):
    end = time.monotonic() + PATIENCE_S
    while time.monotonic() < end:
        calls.running = 1


def sleep(calls):
    calls.running = 1
    time.sleep(PATIENCE_S)


def slow_calls(calls):
    for calls.running in range(1, 1_000):
        time.sleep(0.01)


def calls_shorter_than_a_sample(calls):
    for calls.running in range(1, 10_000):
        time.sleep(0.001)


def is_interrupted(work):
    calls, blocked = GuardedCalls(), []
    watchdog = BalancerWatchdog(calls, blocked.append)
    try:
        work(calls)
    except BalancerInterrupt:
        return calls.running in blocked
    finally:
        calls.running = 0
        watchdog.stop()
    return False


@pytest.mark.parametrize("work", [loop, sleep, slow_calls, calls_shorter_than_a_sample])
def test_it_interrupts_the_main_thread_and_releases_the_signal(work):
    assert is_interrupted(work)
    assert signal.getsignal(signal.SIGURG) == signal.SIG_DFL


def test_it_interrupts_a_loop_in_another_thread():
    with ThreadPoolExecutor() as threads:
        assert threads.submit(is_interrupted, loop).result()


def test_a_program_keeps_its_own_handler_of_the_signal():
    before = signal.signal(signal.SIGURG, signal.SIG_IGN)
    try:
        assert is_interrupted(loop)
    finally:
        assert signal.signal(signal.SIGURG, before) == signal.SIG_IGN


def test_a_pause_of_all_threads_does_not_count():
    def paused(calls):
        calls.running = 1
        sum(range(10_000_000))  # it holds the GIL for far more than ten samples

    assert not is_interrupted(paused)
