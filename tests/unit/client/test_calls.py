"""Handlers side by side: their time, and their being cancelled."""

import asyncio
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from math import inf
from random import Random
from types import SimpleNamespace

import anyio
import pytest

from mpreg_client.runtime import timers as timing
from mpreg_client.runtime.calls import HandlerPool
from mpreg_client.runtime.handler_call import Served, outcome_of, stops_task
from mpreg_client.wire.frames import RequestEnvelope
from mpreg_core.limits import REQUEST_BYTES_MAX

pytestmark = pytest.mark.anyio


class Told(dict):
    """Outcomes by call, and a way to wait for them."""

    def __call__(self, call, code, payload, message, delivered):
        assert call not in self
        self[call] = (code, payload)

    async def all(self, count):
        with anyio.fail_after(30):
            while len(self) < count:
                await anyio.sleep(0.002)


def start(calls, told, handler, call, timeout_s=60.0):
    calls.start(
        call, partial(outcome_of, handler, call, "s", RequestEnvelope(b'"x"', 1000), ("caller",), inf), timeout_s, told
    )


@pytest.mark.slow
async def test_a_call_that_takes_too_long_or_is_cancelled_ends_alone():
    told, ended = Told(), []
    go_on = anyio.Event()

    async def waits(request):
        try:
            await go_on.wait()
        except BaseException:
            ended.append(request.id)
            raise
        return request.id

    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        for number in range(20):
            start(calls, told, waits, f"c{number}", timeout_s=0.3 if number == 3 else 60.0)
        assert len(calls) == 20
        await anyio.wait_all_tasks_blocked()
        calls.cancel("c7")
        calls.cancel("nobody")
        await told.all(1)
        assert told == {"c3": ("timeout", b"")}, "nobody waits for c7"
        assert {"c7"} <= set(ended) <= {"c3", "c7"}, "on a busy machine the time of c3 is up before it begins"
        go_on.set()
        await told.all(19)
        assert len(calls) == 0
        assert told["c0"] == ("", b'"c0"')
        calls.cancel("c0")  # over already: its task must not be harmed
        start(calls, told, waits, "again")
        await told.all(20)
        assert told["again"][0] == ""
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_a_handler_that_times_out_does_not_cost_those_that_come_after():
    told = Told()

    async def sleeps(request):
        await anyio.sleep_forever()

    async def answers(request):
        return 1

    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        for number in range(128):
            late = number % 2
            start(calls, told, sleeps if late else answers, f"a{number}", timeout_s=0.02 if late else 60.0)
        await told.all(128)
        for number in range(128):
            start(calls, told, answers, f"b{number}")
        await told.all(256)
        tasks.cancel_scope.cancel()
    codes = [code for code, _ in told.values()]
    assert codes.count("timeout") == 64


async def test_a_call_that_is_cancelled_before_it_began_does_not_begin():
    told, begun = Told(), []

    async def answers(request):
        begun.append(request.id)

    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        start(calls, told, answers, "a")
        start(calls, told, answers, "b")
        calls.cancel("a")
        await told.all(1)
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert begun == ["b"]
    assert set(told) == {"b"}


async def test_an_id_that_comes_again_while_its_first_handler_ends_is_a_call_of_its_own(monkeypatch):
    told, go_on, now = Told(), anyio.Event(), [0.0]
    monkeypatch.setattr(timing, "time", SimpleNamespace(monotonic=lambda: now[0]))

    async def cleans_up(request):
        try:
            await anyio.sleep_forever()
        finally:
            with anyio.move_on_after(5, shield=True):
                await go_on.wait()

    async def answers(request):
        await go_on.wait()
        await anyio.wait_all_tasks_blocked()  # by now the others have ended
        return "the last one"

    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        start(calls, told, cleans_up, "a", timeout_s=50.0)
        await anyio.wait_all_tasks_blocked()
        calls.cancel("a")
        start(calls, told, cleans_up, "a", timeout_s=50.0)
        await anyio.wait_all_tasks_blocked()
        start(calls, told, answers, "a", timeout_s=500.0)  # without a word that the one before is cancelled
        await anyio.wait_all_tasks_blocked()
        now[0] = 100.0
        start(calls, told, answers, "late", timeout_s=-60.0)  # with its time, that of the first two is looked at
        await told.all(1)
        assert len(calls) == 3
        go_on.set()
        await told.all(2)
        assert len(calls) == 0
        tasks.cancel_scope.cancel()
    assert told == {"late": ("timeout", b""), "a": ("", b'"the last one"')}


async def test_nobody_is_told_when_all_ends():
    told, begun = Told(), anyio.Event()

    async def sleeps(request):
        begun.set()
        await anyio.sleep_forever()

    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        start(calls, told, sleeps, "c")
        await begun.wait()
        tasks.cancel_scope.cancel()
    assert told == {}


async def test_a_handler_sees_what_was_set_before_it_was_given_and_nothing_of_other_calls():
    tenant = ContextVar("tenant", default="nobody")
    told, seen, go_on = Told(), [], anyio.Event()

    async def remembers(request):
        seen.append(tenant.get())
        tenant.set(request.id)
        with suppress(TimeoutError):
            with anyio.fail_after(0.001):
                await go_on.wait()
        await anyio.lowlevel.checkpoint()
        seen.append(tenant.get())

    tenant.set("everybody")
    served = Served(remembers)
    tenant.set("the caller")
    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        for number in range(3):
            calls.start(
                f"c{number}",
                partial(outcome_of, remembers, f"c{number}", "s", RequestEnvelope(b"1", 1000), ("caller",), inf),
                60.0,
                told,
                context=served.context,
            )
            await told.all(number + 1)
        tasks.cancel_scope.cancel()
    assert seen == ["everybody", "c0", "everybody", "c1", "everybody", "c2"]
    assert tenant.get() == "the caller"


@pytest.mark.parametrize("left_by", [SystemExit, GeneratorExit, "the cancellation of a task that it awaits"])
async def test_whatever_leaves_a_handler_ends_its_call_alone(left_by, anyio_backend_name, caplog):
    told, go_on = Told(), anyio.Event()

    async def waits(request):
        await go_on.wait()

    async def fails(request):
        if isinstance(left_by, type):
            raise left_by
        shared = asyncio.ensure_future(asyncio.sleep(60))
        shared.cancel()
        await shared

    if left_by not in (SystemExit, GeneratorExit) and anyio_backend_name == "trio":
        pytest.skip("trio cancels scopes, never a task that others await")
    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        start(calls, told, waits, "another")
        start(calls, told, fails, "c")
        await told.all(1)
        assert told["c"] == ("handler_failed", b"")
        assert "the handler of s failed" in caplog.text
        go_on.set()
        await told.all(2)
        assert told["another"] == ("", b"null")
        tasks.cancel_scope.cancel()


async def test_ctrl_c_in_a_handler_is_no_error_of_the_handler():
    async def is_interrupted(request):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        await outcome_of(is_interrupted, "c", "s", RequestEnvelope(b"1", 1000), ("caller",))


async def test_a_handler_that_swallows_its_cancellation_harms_no_later_call():
    told, begun = Told(), anyio.Event()

    async def swallows(request):
        begun.set()
        try:
            await anyio.sleep_forever()
        except BaseException:
            return "too late"

    async def answers(request):
        return 1

    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        start(calls, told, swallows, "a")
        await begun.wait()
        calls.cancel("a")
        await anyio.wait_all_tasks_blocked()
        start(calls, told, answers, "b")
        await told.all(1)
        assert told == {"b": ("", b"1")}
        tasks.cancel_scope.cancel()


async def test_the_times_of_calls_end_in_order_and_calls_that_ended_leave_nothing_behind(monkeypatch):
    now, late, still_open = [0.0], [], set()
    monkeypatch.setattr(timing, "STALE_MAX", 10)
    monkeypatch.setattr(timing, "time", SimpleNamespace(monotonic=lambda: now[0]))
    deadlines = timing.Deadlines(late.append, still_open.__contains__)
    for key in Random(1).sample(range(1, 501), 500):
        still_open.add(key)
        deadlines.add(key, key)
        if key % 10:
            still_open.remove(key)
    assert len(deadlines._heap) <= 2 * 50 + 10
    now[0] = 250.0
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(deadlines.run)
        await anyio.wait_all_tasks_blocked()
        assert late == list(range(10, 260, 10))
        still_open.add(0)
        deadlines.add(0, 0.0)  # earlier than what it waits for
        await anyio.wait_all_tasks_blocked()
        assert late[-1] == 0
        tasks.cancel_scope.cancel()


async def test_calls_that_come_one_by_one_share_the_wake_ups_of_their_deadlines(monkeypatch):
    now, late, sleeps, sleep = [0.0], [], [], timing.Alarm.sleep
    monkeypatch.setattr(timing, "time", SimpleNamespace(monotonic=lambda: now[0]))
    monkeypatch.setattr(timing.Alarm, "sleep", lambda alarm, left_s: sleeps.append(left_s) or sleep(alarm, left_s))
    deadlines = timing.Deadlines(late.append, {3}.__contains__)
    async with anyio.create_task_group() as tasks:
        for key in range(4):
            deadlines.add(key, 100 + 100 * key)
        tasks.start_soon(deadlines.run)
        for now[0] in (0, 100, 400):
            deadlines._alarm.wake()
            await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert (sleeps, late) == ([100, 300, float("inf")], [3])


async def test_a_sleep_of_less_than_a_millisecond_does_not_spin():
    alarm, sleeps, due_s = timing.Alarm(), 0, timing.time.monotonic() + 0.00049
    while (left_s := due_s - timing.time.monotonic()) > 0:
        await alarm.sleep(left_s)
        sleeps += 1
    assert sleeps <= 2


async def test_a_task_sleeps_until_its_time_or_until_it_is_woken():
    alarm = timing.Alarm()
    alarm.wake()  # nobody sleeps
    with anyio.fail_after(5):
        await alarm.sleep(0.001)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(alarm.sleep, 1e9)
        await anyio.wait_all_tasks_blocked()
        alarm.wake()
        alarm.wake()
    with anyio.move_on_after(0.01) as scope:
        await alarm.sleep(1e9)
    assert scope.cancelled_caught


async def test_which_exceptions_stop_a_task():
    cancelled = asyncio.CancelledError
    assert stops_task(KeyboardInterrupt())
    assert stops_task(BaseExceptionGroup("", [ValueError(), KeyboardInterrupt()]))
    assert not stops_task(BaseExceptionGroup("", [ValueError(), GeneratorExit()]))
    assert not any(map(stops_task, (ValueError(), SystemExit(1), GeneratorExit())))
    assert not stops_task(cancelled())
    with anyio.CancelScope() as scope:
        scope.cancel()
        assert stops_task(cancelled())


@pytest.mark.parametrize(
    ("answer", "code", "says"),
    [
        ("x" * REQUEST_BYTES_MAX, "payload_too_large", "expected a reply of at most"),
        (object(), "handler_failed", "the handler's reply: expected a payload"),
    ],
)
async def test_an_answer_that_cannot_be_sent_is_the_error_of_a_handler_that_ran(answer, code, says):
    async def gives(request):
        return answer

    told, payload, message, may_have_run = await outcome_of(gives, "c", "s", RequestEnvelope(b"1", 1000), ("caller",))
    assert (told, payload, may_have_run) == (code, b"", True)
    assert message.startswith(says)


async def test_a_call_may_arrive_while_the_pool_is_being_cancelled():
    async def echo(request):
        return request.payload

    told = Told()
    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        tasks.start_soon(calls.run)
        start(calls, told, echo, "first")
        await told.all(1)
        tasks.cancel_scope.cancel()
        start(calls, told, echo, "late")
    assert told["first"] == ("", b'"x"')
