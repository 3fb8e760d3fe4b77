"""Finds out whether one task waits for another, which tells a handler's subtasks from its background work.

Trio has a public tree of tasks. asyncio's call graph lacks anyio's task groups, so this follows the done callbacks of
futures. A callback of an unknown form counts as no awaiter.

Those callbacks are private, so `self_test` tries each form when the first client or node starts.
"""

import asyncio
import concurrent.futures
import logging
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import anyio
from anyio.abc import TaskGroup

logger = logging.getLogger("mpreg.client")

type _Child = Callable[[], Coroutine[Any, Any, None]]

_tested: set[type] = set()  # kinds of event loops


def current_task() -> Any:
    """Return the running task of asyncio or Trio, or None."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    try:
        return task or sys.modules["trio"].lowlevel.current_task()
    except KeyError, RuntimeError:
        return None


def is_awaited_by(owner: Any) -> bool:
    """Return True if the current task is `owner`, or `owner` waits for it now. Any other thread counts as awaited."""
    task = current_task()
    if task is owner or _loop_of(task) is not _loop_of(owner):
        return True
    seen, stack = {task}, [task]
    while stack:
        for awaiter in _awaiters(stack.pop()):
            if awaiter is owner or isinstance(awaiter, concurrent.futures.Future):
                return True
            if awaiter not in seen:
                seen.add(awaiter)
                stack.append(awaiter)
    return False


def _loop_of(task: object) -> object:
    return task.get_loop() if asyncio.isfuture(task) else None


def _awaiters(awaited: object) -> Iterator[object]:
    """Yield the tasks and futures that wait directly for a task or a future."""
    if (nursery := getattr(awaited, "parent_nursery", None)) is not None:
        yield nursery.parent_task
    for callback, _ in getattr(awaited, "_callbacks", None) or ():
        for it in _bound_to(callback):
            if isinstance(it, asyncio.TaskGroup):
                yield getattr(it, "_parent_task", None)
            elif isinstance(it, TaskGroup):
                yield getattr(it.cancel_scope, "_host_task", None)
            elif isinstance(it, asyncio.Future | concurrent.futures.Future):
                yield it


def _bound_to(callback: object) -> Iterator[object]:
    """Yield the objects that a callback holds. `asyncio.shield` is for work that outlives its awaiter."""
    if isinstance(callback, partial):
        yield from callback.args
    elif not getattr(callback, "__qualname__", "").startswith("shield."):
        yield getattr(callback, "__self__", None)
        for cell in getattr(callback, "__closure__", None) or ():
            with suppress(ValueError):  # an empty cell
                yield cell.cell_contents


def self_test(tasks: TaskGroup) -> None:
    """Warn if `is_awaited_by` errs on this kind of event loop. It takes a few turns, once, with no timer and no I/O."""
    loop = _loop_of(current_task())
    if type(loop) in _tested:
        return
    _tested.add(type(loop))
    tasks.start_soon(_probe, "anyio.create_task_group", _in_anyio_group)
    if loop is not None:
        tasks.start_soon(_probe, "asyncio.TaskGroup", _in_asyncio_group)
        tasks.start_soon(_probe, "asyncio.create_task", lambda child: asyncio.create_task(child()))
        tasks.start_soon(_probe, "asyncio.gather", lambda child: asyncio.gather(child()))
        tasks.start_soon(_probe, "asyncio.wait", lambda child: asyncio.wait([asyncio.create_task(child())]))
        tasks.start_soon(_probe, "asyncio.shield", lambda child: asyncio.shield(child()), False)


async def _probe(form: str, run: Callable[[_Child], Awaitable[object]], is_awaited: bool = True) -> None:
    owner, found = current_task(), None

    async def child() -> None:
        nonlocal found
        await anyio.lowlevel.checkpoint()  # an eager task has no awaiter before
        with suppress(Exception):  # a private attribute of another shape
            found = is_awaited_by(owner)

    await run(child)
    if found is not is_awaited:
        logger.warning(
            "with these versions of Python and anyio, mpreg cannot tell whether a handler awaits a task of %s, so"
            " requests in such a task %s the handler's deadline: give them `%s`, or update mpreg",
            form,
            "do not inherit" if is_awaited else "end at",
            "timeout=request.left_s" if is_awaited else "inherit_deadline=False",
            extra={"event": "ConfigDoubted"},
        )


async def _in_anyio_group(child: _Child) -> None:
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(child)


async def _in_asyncio_group(child: _Child) -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(child())
