"""Blocking functions run in threads that are used again, and the event loop hears of their end."""

import threading
from errno import EAGAIN

import anyio
import pytest

from mpreg_node.storage.threads import DiskThreads

pytestmark = pytest.mark.anyio


async def test_calls_share_a_thread_if_they_come_one_after_the_other_and_tell_what_the_function_raised() -> None:
    used, errors, all_ended = list[threading.Thread](), list[Exception | None](), anyio.Event()

    def note(fails: bool) -> None:
        used.append(threading.current_thread())
        if fails:
            raise OSError("the disk is full")

    async with anyio.create_task_group() as tasks, DiskThreads(tasks) as threads:

        def then(error: Exception | None) -> None:
            assert threading.current_thread() not in used
            errors.append(error)
            if len(errors) < 3:
                threads.call(then, note, len(errors) == 1)
            else:
                all_ended.set()

        threads.call(then, note, False)
        with anyio.fail_after(10):
            await all_ended.wait()
    assert [str(error) for error in errors] == ["None", "the disk is full", "None"]
    assert (len(used), len({*used})) == (3, 1)


async def test_a_call_that_blocks_holds_up_no_other_one_and_the_end_waits_for_both() -> None:
    second_ran, ended = threading.Event(), list[str]()
    with anyio.CancelScope() as scope:
        async with anyio.create_task_group() as tasks, DiskThreads(tasks) as threads:
            threads.call(lambda error: ended.append("first"), second_ran.wait, 10)
            threads.call(lambda error: ended.append("second"), second_ran.set)
            scope.cancel()
    assert sorted(ended) == ["first", "second"]
    assert second_ran.is_set()


async def test_an_error_in_what_follows_a_call_ends_the_tasks() -> None:
    async def run() -> None:
        async with anyio.create_task_group() as tasks, DiskThreads(tasks) as threads:
            threads.call(lambda error: {}["a bug"], int)
            await anyio.sleep_forever()

    with anyio.fail_after(10), pytest.raises(ExceptionGroup) as raised:
        await run()
    assert raised.group_contains(KeyError, match="a bug")


async def test_if_no_more_threads_may_begin_whoever_calls_hears_of_it(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    errors = list[Exception | None]()
    async with anyio.create_task_group() as tasks, DiskThreads(tasks) as threads:
        with monkeypatch.context() as full:
            full.setattr(threading.Thread, "start", start)
            threads.call(errors.append, int)
        threads.call(errors.append, int)
    assert [str(error) for error in errors] == [f"[Errno {EAGAIN}] can't start new thread", "None"]
