"""The running calls of a node or a client. Each has a task, a context and a deadline, and is cancelled by its id.

Libraries keep a request's state under the current task, so no task runs two calls. On asyncio, the tasks are in no task
group: a handler that cancelled its own task would cancel the whole group.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from contextvars import Context, copy_context
from dataclasses import dataclass
from functools import partial
from typing import Any

import anyio
from anyio.abc import TaskGroup

from mpreg_client.runtime.background import open_nursery, run_contained, run_shielded
from mpreg_client.runtime.call_path import ServedPath
from mpreg_client.runtime.slots import Slots
from mpreg_client.runtime.start_order import StartOrder
from mpreg_client.runtime.timers import Deadlines
from mpreg_client.wire.outcomes import FULL
from mpreg_core.errors import UnavailableError
from mpreg_core.sockets import running_asyncio_loop

logger = logging.getLogger("mpreg.handlers")

type Ran = tuple[str, bytes, str, bool] | tuple[str, bytes, str, bool, bytes]
"""A handler's result: error code or empty, payload, message, whether it may have had an effect, and any headers."""

Run = Callable[["HandlerTask"], Coroutine[Any, Any, Ran]]
"""Runs a handler."""

Ended = Callable[..., None]
"""Callback for a result: the call's id, then the fields of `Ran`."""

EXPIRED: Ran = "timeout", b"", "the deadline passed before the handler started", False
_TOO_LONG: Ran = "timeout", b"", "the handler took too long", True
TASK_ENDED: Ran = UnavailableError.code, b"", "the serving program cancelled or broke the handler's task", True


@dataclass(slots=True, eq=False)
class HandlerTask:
    """One run of a handler. A call's `id` may come again while its first handler is still ending, but no `number`."""

    number: int
    id: str
    deadline_s: float
    slots: Slots
    path: ServedPath | None
    ended: Ended
    task: asyncio.Task[None] | None = None
    """None on Trio."""
    scope: anyio.CancelScope | None = None
    """None until the task has begun."""
    is_cancelled: bool = False
    """True once nobody waits for it. Trio lets no other thread ask the scope."""


class HandlerPool:
    """Runs handlers while `run` runs in a task group. If that ends, they are cancelled, and report no result."""

    def __init__(self, tasks: TaskGroup) -> None:
        self._number = 0
        self._running: dict[int, HandlerTask] = {}
        self._awaited: dict[str, HandlerTask] = {}  # by id
        self._tasks = self._nursery = tasks  # on Trio, `run` opens a nursery inside the task group
        self._loop = running_asyncio_loop()
        self._new_scope = type(tasks.cancel_scope)  # `anyio.CancelScope` looks for the backend each time
        self._context = copy_context()
        self._order = StartOrder(tasks)
        self._unlimited = Slots()
        self._deadlines = Deadlines[int](self._expire, self._running.__contains__)
        self._has_ended = False

    async def run(self) -> None:
        """Watch the deadlines until the task group ends. Then cancel the handlers, and wait for them."""
        async with open_nursery() if self._loop is None else nullcontext(self._tasks) as self._nursery:
            try:
                await self._deadlines.run()
            finally:
                self._has_ended = True
                for it in tuple(self._running.values()):
                    it.is_cancelled = True
                    self._end(it, None)
                await run_shielded(self._join)

    async def _join(self) -> None:
        if tasks := [it.task for it in self._running.values() if it.task is not None]:
            with anyio.CancelScope(shield=True):
                await asyncio.wait(tasks)

    def __len__(self) -> int:
        return len(self._running)

    def start(
        self,
        call: str,
        run: Run,
        timeout_s: float,
        ended: Ended,
        slots: Slots | None = None,
        context: Context | None = None,
        path: ServedPath | None = None,
        *,
        may_block: bool = True,
    ) -> None:
        """Run a handler soon, in one of `slots` and a copy of `context`. After `timeout_s` its outcome is `timeout`.

        A call that takes parts has a `path`. A handler that `may_block` the event loop is timed for `StartOrder`.
        """
        if self._has_ended:
            return
        if call in self._awaited:
            self.cancel(call)
        self._number = number = self._number + 1
        it = HandlerTask(number, call, time.monotonic() + timeout_s, slots or self._unlimited, path, ended)
        self._awaited[call] = self._running[number] = it
        self._deadlines.add(number, timeout_s)
        self._order.add(number, it.slots)
        context = (self._context if context is None else context).copy()
        if self._loop is None:
            context.run(self._nursery.start_soon, run_contained, partial(self._handle, it, run, may_block))
        else:  # a program's task factory may not take `context=`
            it.task = context.run(self._loop.create_task, self._handle(it, run, may_block))

    @property
    def paths(self) -> list[ServedPath]:
        """The paths of the running calls that take parts."""
        return [it.path for it in self._running.values() if it.path is not None]

    def path_of(self, call: str) -> ServedPath | None:
        """Return the path of a running call."""
        it = self._awaited.get(call)
        return None if it is None else it.path

    def cancel(self, call: str) -> None:
        """Cancel a call: end its handler, or never start it. No result is reported."""
        if (it := self._awaited.pop(call, None)) is not None:
            it.is_cancelled = True
            if it.path is not None:
                it.path.is_cancelled = True
            self._end(it, None)

    def _expire(self, number: int) -> None:
        it = self._running[number]
        if it.path is None or not it.path.is_open:
            self._end(it, EXPIRED)

    def _end(self, it: HandlerTask, if_not_begun: Ran | None) -> None:
        if it.scope is not None:
            it.scope.cancel()
        else:
            self._order.remove(it.number)
            self._report(it, if_not_begun)

    async def _handle(self, it: HandlerTask, run: Run, may_block: bool) -> None:
        if it.task is None and self._loop is not None:  # an eager task factory has begun it inside `start`
            await asyncio.sleep(0)
        if it.number not in self._running:
            return
        outcome: Ran | None = None
        scope = it.scope = self._new_scope()
        slots, has_slot, has_started = it.slots, False, False
        try:
            with scope:
                if not self._order.try_start(it.number):
                    await self._wait_for_turn(it)
                has_slot = slots.try_acquire() or await slots.wait(it.deadline_s - time.monotonic())
                if has_slot and self._order.is_paused:  # since the call began to wait for its slot
                    await self._wait_for_turn(it)
                if not has_slot:
                    outcome = FULL.code, b"", f"{slots.limit} handlers of the service run already", False
                elif has_started := time.monotonic() < it.deadline_s and not scope.cancel_called:
                    outcome = await (self._order.timed(run(it)) if may_block else run(it))
                else:
                    outcome = EXPIRED
        except Exception:
            if outcome is None:  # else the handler has left a cancel scope open, as a session that it keeps does
                logger.exception("the task of a handler failed", extra={"event": "TaskFailed"})
        finally:
            if has_slot:
                slots.release()
            if outcome is None and not (self._has_ended or self._tasks.cancel_scope.cancel_called):
                outcome = TASK_ENDED if not scope.cancel_called else _TOO_LONG if has_started else EXPIRED
            self._report(it, outcome)

    async def _wait_for_turn(self, it: HandlerTask) -> None:
        self._order.add(it.number, it.slots)
        try:
            while not self._order.try_start(it.number):
                first = self._running[self._order.first]
                if first.task is not None and first.task.done():  # the program cancelled it before its first step
                    self._end(first, TASK_ENDED)
                await self._order.wait(it.number)
        finally:
            self._order.remove(it.number)

    def _report(self, it: HandlerTask, outcome: Ran | None) -> None:
        del self._running[it.number]
        if self._awaited.get(it.id) is it:
            del self._awaited[it.id]
            if outcome is not None:
                try:
                    self._context.run(it.ended, it.id, *outcome)  # what it starts must not inherit from the handler
                except Exception as error:
                    self._tasks.start_soon(_fail, error)


async def _fail(error: Exception) -> None:
    """End the task group with a fault of mpreg itself."""
    raise error
