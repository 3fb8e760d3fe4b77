"""Finds out whether one task waits for another, which tells a handler's subtasks from its background work.

Trio has a public tree of tasks. asyncio has no call graph before Python 3.14, and anyio's task groups are not in it, so
this follows the done callbacks of futures. A callback of an unknown form counts as no awaiter.
"""

import asyncio
import concurrent.futures
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from anyio.abc import TaskGroup


def current_task() -> Any:
    """Return the running task of asyncio or Trio, or None."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    try:
        return task or sys.modules["trio"].lowlevel.current_task()
    except (KeyError, RuntimeError):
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
