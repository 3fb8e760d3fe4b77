"""A pytest plugin for real-time tests: those whose outcome may depend on how fast the machine runs them.

A test is one if it, or one of its fixtures, runs an event loop on the real clock, sleeps, opens a socket, or starts a
thread or a process. That is observed while it runs, so no marker can be forgotten.

- With `RETRY_FLAKY=1`, a real-time test that fails runs twice more, and must pass both times. The summary names it as
  flaky. Any other test gets no second try.
- With `--pause SECONDS`, each real-time test that passes runs again, and the process pauses once within that run.
  A test that shares running servers with others may not be repeatable. It runs once, and is paused near its start.
  The `DETERMINISTIC` folders do not run.
"""

import _thread
import asyncio
import ctypes
import functools
import os
import random
import socket
import subprocess
import threading
import time
from contextlib import contextmanager, nullcontext

import pytest
from _pytest.runner import runtestprotocol

RETRIES = 2

NEAR_START_S = 0.05

DETERMINISTIC = ("tests/conformance/", "tests/golden/", "tests/sim/", "tests/swarm/", "tests/tidy/", "tests/typing/")
"""No test in these folders is a real-time test. They start processes only to compute something."""

ENTRY_POINTS = (
    (asyncio.BaseEventLoop, "time"),  # a loop on a virtual clock overrides it
    (asyncio.Runner, "run"),  # for uvloop
    (socket.socket, "bind"),
    (socket.socket, "connect"),
    (subprocess.Popen, "__init__"),
    (threading.Thread, "start"),
    (time, "sleep"),
)


def pytest_addoption(parser):
    parser.addoption("--pause", type=float, metavar="SECONDS", help="pause the process once in each real-time test")
    parser.addoption("--pause-seed", type=int, metavar="N", help="chooses the moment in each test; by default random")


def pytest_configure(config):
    if config.option.pause or os.environ.get("RETRY_FLAKY") == "1":
        if config.option.pause_seed is None:  # xdist passes the options on to its workers
            config.option.pause_seed = random.randrange(10**6)
        config.pluginmanager.register(RealTime(config.option.pause, config.option.pause_seed))


class Pause:
    """Stops all Python threads of this process once, `after_s` into a block, as a long garbage collection does."""

    def __init__(self, after_s, for_s):
        self.after_s, self.for_s, self.has_come = after_s, for_s, False

    @contextmanager
    def armed(self):
        block = _thread.allocate_lock()
        with block:
            if self.after_s < 0.001:  # another thread may not get its turn in so short a time
                self._stand_still()
            else:
                _thread.start_new_thread(self._wait, (block,))  # unlike a `Thread`, no test that counts threads sees it
            yield

    def _wait(self, block):
        if not block.acquire(timeout=self.after_s) and block.locked():
            self._stand_still()

    def _stand_still(self):
        self.has_come = True
        ctypes.PyDLL(None).usleep(round(self.for_s * 1e6))  # a call through `PyDLL` keeps the GIL


class RealTime:
    def __init__(self, pause_s, seed):
        self._pause_s, self._seed = pause_s, seed
        self._uses = 0  # of the entry points, by the thread that runs the tests
        self._fixtures = set()  # the definitions of those that used one
        self._reports = None  # of the run that is under way
        self._pause = None
        self._patches = pytest.MonkeyPatch()
        for owner, name in ENTRY_POINTS:
            self._patches.setattr(owner, name, self._counted(getattr(owner, name)))

    def pytest_collection_modifyitems(self, items):
        if self._pause_s:
            items[:] = [item for item in items if not item.nodeid.startswith(DETERMINISTIC)]

    def pytest_unconfigure(self):
        self._patches.undo()

    def _counted(self, function):
        thread = threading.get_ident()

        @functools.wraps(function)
        def counted(*args, **kwargs):
            self._uses += threading.get_ident() == thread
            return function(*args, **kwargs)

        return counted

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        before = self._uses
        try:
            return (yield)
        finally:
            if self._uses > before or fixturedef.argname == "anyio_backend":  # trio uses no entry point
                self._fixtures.add(fixturedef)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        if self._pause_s and self._shares_servers(item):
            self._pause = Pause(self._share(item) * NEAR_START_S, self._pause_s)
        with self._pause.armed() if self._pause else nullcontext():
            return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item, nextitem):
        if self._reports is not None:  # called by `_run`
            self._reports += runtestprotocol(item, log=False, nextitem=nextitem)
            return True
        item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
        before = self._uses
        reports = self._run(item, nextitem)
        if self._is_real_time(item, before):
            reports = (self._paused if self._pause_s else self._retried)(item, nextitem, reports)
        for report in reports:
            item.ihook.pytest_runtest_logreport(report=report)
        item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
        return True

    def _run(self, item, nextitem, pause=None):
        """Run a test and return its reports. Going through the hook gives each run its own timeout."""
        self._reports, self._pause = [], pause
        try:
            item.ihook.pytest_runtest_protocol(item=item, nextitem=nextitem)
            return self._reports
        finally:
            self._reports = None

    def _is_real_time(self, item, uses_before):
        is_seen = self._uses > uses_before or self._fixtures_of(item)
        return is_seen and not item.nodeid.startswith(DETERMINISTIC)

    def _shares_servers(self, item):
        return any(each.scope != "function" and each.argname != "anyio_backend" for each in self._fixtures_of(item))

    def _fixtures_of(self, item):
        """The real-time fixtures of a test."""
        return self._fixtures & {each[-1] for each in item._fixtureinfo.name2fixturedefs.values()}

    def _retried(self, item, nextitem, first):
        failure = _failure(first)
        # The last test of a file also ends the fixtures of the others. A retry would not repeat what they did.
        is_last = nextitem is None or nextitem.parent is not item.parent
        if failure is None or (is_last and first[-1].failed):
            return first
        for _ in range(RETRIES):
            item.session._setupstate.teardown_exact(None)  # shared fixtures begin anew, without what the last run left
            reports = self._run(item, nextitem)
            if not all(report.passed for report in reports):
                return first
        reports[-1].flaky = failure.longreprtext
        return reports

    def _paused(self, item, nextitem, reports):
        pause, share = self._pause, self._share(item)
        while not self._shares_servers(item) and all(it.passed for it in reports) and not (pause and pause.has_come):
            pause = Pause(share * reports[1].duration, self._pause_s)
            reports = self._run(item, nextitem, pause)
            share /= 2  # for the next run, if this one was over before its pause
        was_paused = reports[-1].was_paused = pause is not None and pause.has_come
        if failure := _failure(reports):
            text = f"failed with a pause after {pause.after_s:.3f} s" if was_paused else "failed without a pause"
            failure.sections.append(("pause", text))
        return reports

    def _share(self, item):
        return random.Random(f"{self._seed}/{item.nodeid}").random()

    def pytest_terminal_summary(self, terminalreporter):
        reports = [report for listed in terminalreporter.stats.values() for report in listed]
        if flaky := [report for report in reports if hasattr(report, "flaky")]:
            terminalreporter.section("flaky tests", yellow=True)
            for report in flaky:
                terminalreporter.line(f"{report.flaky}\nFLAKY {report.nodeid} failed once, then passed twice\n")
        if self._pause_s:
            paused = [report.was_paused for report in reports if hasattr(report, "was_paused")]
            options = f"--pause {self._pause_s} --pause-seed {self._seed}"
            terminalreporter.line(f"paused {sum(paused)} of {len(paused)} real-time tests; to repeat: {options}")


def _failure(reports):
    return next((report for report in reports if report.failed), None)
