"""A program cancelled wherever it waits: at its first wait, in another run at its second, and so on."""

import asyncio
from contextlib import suppress
from itertools import count
from types import coroutine

import anyio
import pytest

TIMEOUT_S = 10


async def by_a_scope(program):
    """Cancelled as by `fail_after`."""
    with anyio.CancelScope() as scope:
        await program(scope.cancel)


async def by_its_task(program):
    """Cancelled as asyncio does it at Ctrl-C, and `asyncio.wait_for` when the time is up."""
    task = asyncio.create_task(program(lambda: task.cancel()))
    with suppress(asyncio.CancelledError):
        await task


ways_to_cancel = pytest.mark.parametrize(
    ("anyio_backend", "cancelled"),
    [("asyncio", by_a_scope), ("asyncio", by_its_task), ("trio", by_a_scope)],
    ids=["asyncio", "asyncio's own way", "trio"],
)


async def each_run(make, cancelled, *, is_late=False):
    """Run `make()` until it ends before its turn to be cancelled comes; yields after each run.

    If it `is_late`, the program is cancelled when what it waits for has come, before it goes on. Only asyncio can.
    """
    waited, turn = 0, 0
    while waited >= turn:
        turn += 1
        waits = count(1)

        async def program(cancel, waits=waits, turn=turn):
            def on_wait(waits_for):
                if next(waits) != turn:
                    return
                if is_late and asyncio.isfuture(waits_for):
                    waits_for.add_done_callback(lambda _: cancel())
                else:
                    cancel()

            await _watched(make(), on_wait)

        with anyio.fail_after(TIMEOUT_S):
            await cancelled(program)
        waited = next(waits) - 1
        yield turn


@coroutine
def _watched(program, on_wait):
    """Await `program`, and call `on_wait` each time that it is about to wait."""
    try:
        waits_for = program.send(None)
        while True:
            on_wait(waits_for)
            try:
                value = yield waits_for
            except BaseException as error:
                waits_for = program.throw(error)
            else:
                waits_for = program.send(value)
    except StopIteration as stop:
        return stop.value
