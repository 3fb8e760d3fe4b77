"""Services restart, handlers answer or fail with a code, feeds are bounded."""

import asyncio
import re
from types import SimpleNamespace

import anyio
import pytest

from mpreg_applications.plugin import mpreg_callers
from mpreg_core import Backoff
from mpreg_core.contracts.events import Occurrence, PoolLeft, RoundTrip
from mpreg_core.errors import InvalidInputError, UnavailableError
from mpreg_core.limits import REQUEST_BYTES_MAX
from mpreg_node.api.events.streams import Broadcast
from mpreg_node.kernel.actions import Invoke
from mpreg_node.runtime import clock, supervisor
from mpreg_node.runtime.callers import Callers
from mpreg_node.runtime.handlers import Handlers

pytestmark = pytest.mark.anyio


async def outcome(handler, payload=b'{"a": 1}', left_ns=1_000_000_000, service="s"):
    told, done = [], anyio.Event()

    def handled(*outcome):
        told.append(outcome)
        done.set()

    async with anyio.create_task_group() as tasks:
        handlers = Handlers(tasks, handled, lambda *checked: None)
        tasks.start_soon(handlers.run)
        handlers.add(service, handler)
        handlers.start(Invoke("call", service, payload, ("caller", "me"), clock.now_ns() + left_ns))
        with anyio.fail_after(5):
            await done.wait()
        tasks.cancel_scope.cancel()
    assert len(told) == 1
    return told[0]


async def test_a_handler_gets_the_payload_and_its_answer_is_json():
    async def handler(request):
        return {"got": request.payload, "from": request.caller}

    assert await outcome(handler) == ("call", "", b'{"got":{"a":1},"from":"caller"}', "", True)


async def test_a_handler_that_raises_fails_with_its_error():
    async def handler(request):
        raise ZeroDivisionError("by zero")

    why = "the handler of s raised ZeroDivisionError: by zero"
    assert await outcome(handler) == ("call", "handler_failed", b"", why, True)


@pytest.mark.parametrize(
    ("service", "definite", "may_have_done_something"),
    [("s", True, True), ("mpreg.state", True, False), ("mpreg.state", False, True)],
)
async def test_an_error_of_ours_keeps_its_code_and_is_definite_only_of_a_service_of_the_node(
    service, definite, may_have_done_something
):
    async def handler(request):
        error = InvalidInputError("no such order")
        error.definite = definite
        raise error

    told = ("call", "invalid", b"", "no such order", may_have_done_something)
    assert await outcome(handler, service=service) == told


async def test_a_handler_that_hangs_is_cut_at_the_deadline():
    async def handler(request):
        await anyio.sleep_forever()

    assert await outcome(handler, left_ns=20_000_000) == ("call", "timeout", b"", "the handler took too long", True)


@pytest.mark.parametrize(
    ("answer", "code"),
    [
        ("x" * (REQUEST_BYTES_MAX - 2), ""),
        ("x" * (REQUEST_BYTES_MAX - 1), "payload_too_large"),
        ({range(1)}, "handler_failed"),
    ],
    ids=["the longest", "over the limit", "no JSON"],
)
async def test_an_answer_that_cannot_be_sent_is_an_error_of_a_handler_that_ran(answer, code):
    async def handler(request):
        return answer

    _, given, payload, _, delivered = await outcome(handler)
    assert (given, bool(payload), delivered) == (code, not code, True)


async def test_a_service_nobody_serves_is_not_found_and_a_node_that_just_started_is_to_be_asked_again():
    told = []
    async with anyio.create_task_group() as tasks:
        handlers = Handlers(tasks, lambda *outcome: told.append(outcome), lambda *checked: None)
        handlers.start(Invoke("call", "mpreg.get", b"", ("a",), 0))
        handlers.add("mpreg.get", None)
        handlers.start(Invoke("call", "none", b"", ("a",), 0))
    assert [(code, delivered) for _, code, _, _, delivered in told] == [("unavailable", False), ("not_found", False)]


@pytest.mark.slow
async def test_a_request_to_an_endpoint_took_no_effect_if_nobody_listens_and_may_have_if_its_time_is_up():
    told = {}
    with anyio.fail_after(10):
        async with (
            await anyio.create_tcp_listener(local_host="127.0.0.1") as silent,
            anyio.create_task_group() as tasks,
        ):
            callers = Callers(mpreg_callers())
            handlers = Handlers(tasks, lambda call, *outcome: told.update({call: outcome}), None, callers)
            tasks.start_soon(handlers.run)
            here = f"http://127.0.0.1:{silent.extra(anyio.abc.SocketAttribute.local_port)}/"
            for call, endpoint, left_s in (("refused", "http://127.0.0.1:9/", 60), ("silent", here, 1)):
                handlers.start(Invoke(call, "s", b"1", ("a",), clock.now_ns() + int(left_s * 1e9), endpoint))
            while len(told) < 2:
                await anyio.sleep(0.002)
            tasks.cancel_scope.cancel()
        await handlers.close()
    assert {call: (code, delivered) for call, (code, _, _, delivered) in told.items()} == {
        "refused": ("unavailable", False),
        "silent": ("timeout", True),
    }


async def test_a_service_that_goes_on_failing_is_restarted_more_and_more_seldom_until_it_ran_for_a_while(monkeypatch):
    delays, time = [], SimpleNamespace(now_s=0.0)

    async def sleep(delay_s):
        delays.append(delay_s)
        if len(delays) == 11:
            await anyio.sleep_forever()

    async def ends(status):
        """It never says that it serves: its end counts as that."""
        time.now_s += 31 if len(delays) == 9 else 30

    monkeypatch.setattr(supervisor, "anyio", SimpleNamespace(sleep=sleep, current_time=lambda: time.now_s))
    async with anyio.create_task_group() as tasks:
        assert await tasks.start(supervisor.supervise, "s", ends) == {}
        await anyio.wait_all_tasks_blocked()
        tasks.cancel_scope.cancel()
    assert delays == [0.5, 1, 2, 4, 8, 16, 30, 30, 30, 0.5, 1]


@pytest.mark.usefixtures("virtual_clock")
async def test_a_service_that_fails_is_restarted_and_one_that_never_starts_stops_the_node(monkeypatch, caplog):
    monkeypatch.setattr(supervisor, "RESTART_S", Backoff(0.001, supervisor.RESTART_S.limit))
    runs = []
    third = anyio.Event()

    async def service(status):
        runs.append(1)
        status.started({"http": len(runs)})
        if len(runs) == 3:
            third.set()
            await anyio.sleep_forever()
        raise UnavailableError("no room now") if len(runs) == 1 else OSError("lost")

    async with anyio.create_task_group() as tasks:
        assert await tasks.start(supervisor.supervise, "s", service) == {"http": 1}
        await third.wait()
        tasks.cancel_scope.cancel()
    assert len(runs) == 3
    expected, bug = caplog.messages
    assert expected.startswith("service s failed: no room now; it restarts in")
    assert re.match(r"service s failed: OSError: lost \(.*test_services_and_handlers\.py:\d+\); it restarts in", bug)

    async def broken(status):
        raise OSError("port in use")

    with pytest.raises(BaseExceptionGroup) as caught:
        async with anyio.create_task_group() as tasks:
            await tasks.start(supervisor.supervise, "s", broken)
    assert caught.group_contains(OSError, match="port in use")


@pytest.mark.parametrize("anyio_backend", ["asyncio"])  # only there can a task that others await be cancelled
@pytest.mark.usefixtures("virtual_clock")
async def test_a_service_that_awaits_a_cancelled_task_is_restarted(monkeypatch, anyio_backend):
    monkeypatch.setattr(supervisor, "RESTART_S", Backoff(0.001, supervisor.RESTART_S.limit))
    runs = []
    again = anyio.Event()

    async def service(status):
        runs.append(1)
        status.started({})
        if len(runs) == 2:
            again.set()
            await anyio.sleep_forever()
        shared = asyncio.ensure_future(asyncio.sleep(60))
        shared.cancel()
        await shared

    async with anyio.create_task_group() as tasks:
        await tasks.start(supervisor.supervise, "s", service)
        with anyio.fail_after(30):
            await again.wait()
        tasks.cancel_scope.cancel()


async def test_listeners_get_the_kinds_that_they_want_while_they_listen():
    broadcast = Broadcast()
    events = (RoundTrip("early", 1), PoolLeft("of another kind"), RoundTrip("heard", 1), RoundTrip("late", 1))
    early, other, heard, late = (Occurrence(0, "n", "", event) for event in events)
    broadcast.put(early)
    async with broadcast.listen(RoundTrip) as feed:
        broadcast.put(other)
        broadcast.put(heard)
        assert await anext(feed) == heard
    broadcast.put(late)
