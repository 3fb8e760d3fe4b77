"""Graceful shutdown of a program that serves: waits for SIGINT or SIGTERM."""

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import get_args

import anyio

from mpreg_client.runtime.loops import EndLoops, stop_loops
from mpreg_client.wire.arguments import check_choice
from mpreg_core.errors import InvalidInputError

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, *([signal.SIGBREAK] if hasattr(signal, "SIGBREAK") else []))
"""On Windows, a supervisor can send only Ctrl-Break to one process group."""

SIGNAL_POLL_S = 0.05
"""Python runs signal handlers in the main thread, but a signal for another thread does not wake that one."""

_waiters: set[object] = set()
_forking = threading.local()


async def until_stopped(*, end_loops: EndLoops = "after_handlers") -> None:
    """Wait for SIGINT or SIGTERM. Then leave the client's context, which drains its requests in flight.

    Once the running handlers have ended, the open loops over jobs and messages finish their current item and end, and
    prefetched jobs return to their queues. The client waits for these loops, too.

    On Windows, it waits for Ctrl-C or Ctrl-Break.

    :param end_loops: when loops end: `after_handlers`, `at_once` or `never`.
    :raises InvalidInputError: `end_loops` is none of these.

    Example::

        async with Client("hub-1:8084", drain_timeout=20) as client:
            await until_stopped()
    """
    check_choice("end_loops", end_loops, get_args(EndLoops))
    try:
        with defaults_in_children(), anyio.open_signal_receiver(*STOP_SIGNALS) as signals:
            await anext(signals)
    except NotImplementedError:  # asyncio on Windows
        with noting_signals() as received:
            while not received:
                await anyio.sleep(SIGNAL_POLL_S)
    stop_loops(end_loops)


@contextmanager
def noting_signals() -> Iterator[list[int]]:
    """Collect the stop signals in a list, without an event loop. Raises `InvalidInputError`."""
    received: list[int] = []
    with defaults_in_children():
        try:
            before = {each: signal.signal(each, lambda number, _: received.append(number)) for each in STOP_SIGNALS}
        except ValueError:
            raise InvalidInputError("only the main thread gets signals: call `until_stopped` there") from None
        try:
            yield received
        finally:
            for each, handler in before.items():
                signal.signal(each, handler or signal.SIG_DFL)


@contextmanager
def defaults_in_children() -> Iterator[None]:
    """Give a child that is forked meanwhile the default handlers of the stop signals.

    With inherited ones, it would survive `Process.terminate`, and would pass that signal to the parent's event loop.
    """
    _waiters.add(waiter := object())
    try:
        yield
    finally:
        _waiters.discard(waiter)


def _block() -> None:
    """Hold back a signal that reaches the child before it has its own handlers."""
    if _waiters:
        _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)


def _unblock() -> None:
    if (mask := vars(_forking).pop("mask", None)) is not None:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _reset_in_child() -> None:
    if _waiters:
        _waiters.clear()
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _unblock()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_block, after_in_parent=_unblock, after_in_child=_reset_in_child)
