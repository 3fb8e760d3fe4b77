"""No call of a handler affects another, whatever it does to its task or its context."""

import asyncio
import sys
import threading
from collections import Counter
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from math import inf
from random import Random

import anyio
import pytest
from each_kind import each_kind
from real_nodes import port_of, until

from mpreg_client import (
    Client,
    HandlerError,
    InvalidInputError,
    MpregError,
    Response,
    UnavailableError,
    current_request,
    request_body,
    serving_body,
    sync,
)
from mpreg_client.runtime.awaiters import current_task
from mpreg_client.runtime.calls import HandlerPool
from mpreg_client.runtime.handler_call import outcome_of
from mpreg_client.wire.frames import RequestEnvelope

pytestmark = pytest.mark.anyio

tenant = ContextVar("tenant", default=None)


async def turns(count):
    for _ in range(count):
        await anyio.lowlevel.checkpoint()


class BrokenHeaders(dict):
    def items(self):
        raise LookupError


class Tenants:
    """A handler that misbehaves as its payload says. `faults` has what it found of other calls."""

    ANYWHERE = (
        "behave",
        "raise",
        "exit",
        "leak a scope",
        "leak a deadline",
        "leak a group",
        "outlive the caller",
        "fail to encode",
    )
    ON_ASYNCIO = ("cancel", "cancel at the end", "cancel later", "swallow a cancellation")

    def __init__(self):
        self.tasks, self.faults, self.waiting = {}, [], set()

    async def handle(self, request):
        number, how, steps = request.payload
        task = current_task()
        if self.tasks.setdefault(task, number) != number or tenant.get() is not None:
            self.faults.append((number, "found the state of another call"))
        tenant.set(number)
        await turns(steps)
        if tenant.get() != number:
            self.faults.append((number, "lost its state"))
        match how:
            case "raise":
                raise ValueError
            case "exit":
                sys.exit()
            case "leak a scope":
                anyio.CancelScope(shield=True).__enter__()
            case "leak a deadline":
                anyio.move_on_after(0.001).__enter__()
            case "leak a group":
                await anyio.create_task_group().__aenter__()
            case "outlive the caller":
                self.waiting.add(number)
                with suppress(BaseException):
                    await anyio.sleep_forever()
                self.waiting.remove(number)
            case "fail to encode":
                return Response(number, BrokenHeaders(a="b"))
            case "cancel":
                task.cancel()
                await turns(1)
            case "cancel at the end":
                task.cancel()
            case "cancel later":
                task.get_loop().call_later(0.001, task.cancel)
            case "swallow a cancellation":
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await turns(1)
        return number

    async def stream(self, request):
        yield await self.handle(request)

    async def body(self, request, parts):
        return await self.handle(request)


async def call(caller, way, payload):
    if way == "stream":
        return [it async for it in caller.stream(way, payload)].pop()
    sent = caller.request(way, payload, timeout=30) if way == "request" else request_body(caller, way, b"", payload)
    return (await sent).payload


@pytest.mark.slow
@pytest.mark.parametrize("place", ["client", "node"])
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_handlers_that_cancel_leak_and_fail_affect_no_other_call(node, backend, seed, place):
    rng, tenants, got = Random(seed), Tenants(), {}
    kinds = Tenants.ANYWHERE + (Tenants.ON_ASYNCIO if backend == "asyncio" else ())
    plan = [(it, rng.choice(("behave", rng.choice(kinds))), rng.randrange(6)) for it in range(120)]
    ways = rng.choices(("request", "stream", "body"), (4, 1, 1), k=len(plan))

    async def send(caller, payloads):
        for payload in payloads:
            number, how, _ = payload
            if how == "outlive the caller":
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(call, caller, "request", payload)
                    await until(partial(tenants.waiting.__contains__, number))
                    tasks.cancel_scope.cancel()
            else:
                try:
                    got[number] = await call(caller, ways[number], payload)
                except MpregError as error:
                    got[number] = type(error)

    async def main():
        hub = node("hub", "global", "us")
        async with hub as running, Client(port_of(hub)) as client, Client(port_of(hub)) as caller:
            server = running if place == "node" else client
            await server.serve("request", tenants.handle, concurrency=4)
            await server.serve("stream", tenants.stream)
            async with serving_body(server, "body", tenants.body), anyio.create_task_group() as tasks:
                for first in range(6):
                    tasks.start_soon(send, caller, plan[first::6])
            await until(lambda: not tenants.waiting)
            await until(lambda: backend == "trio" or all(it.done() for it in tenants.tasks))

    anyio.run(main, backend=backend)
    errors = {"raise": HandlerError, "exit": HandlerError, "fail to encode": HandlerError, "cancel": UnavailableError}
    assert tenants.faults == []
    assert Counter(tenants.tasks.values()) == Counter(range(len(plan)))
    for number, how, _ in plan:
        if how == "behave" or (ways[number] == "request" and number in got):
            assert got[number] == errors.get(how, number), (ways[number], how)


def start(calls, handler, name, ended):
    calls.start(name, partial(outcome_of, handler, name, "s", RequestEnvelope(b"1", 0), ("a",), inf), 60, ended)


async def test_handlers_start_in_the_order_of_their_calls():
    started, names = [], [str(it) for it in range(60)]

    async def note(request):
        started.append(request.id)

    async with anyio.create_task_group() as tasks:
        calls = HandlerPool(tasks)
        for number, name in enumerate(names):
            start(calls, note, name, lambda *outcome: None)
            await turns(number % 5 == 0)
        await until(lambda: not len(calls))
    assert started == names


def test_a_task_that_is_cancelled_before_its_first_step_holds_up_no_other():
    codes = {}

    async def main():
        async with anyio.create_task_group() as tasks:
            calls, before = HandlerPool(tasks), asyncio.all_tasks()
            start(calls, lambda request: turns(1), "a", lambda name, code, *_: codes.update({name: code}))
            (asyncio.all_tasks() - before).pop().cancel()
            start(calls, lambda request: turns(1), "b", lambda name, code, *_: codes.update({name: code}))
            await until(lambda: not len(calls))

    asyncio.run(main())
    assert codes == {"a": "unavailable", "b": ""}


@pytest.mark.slow
@pytest.mark.parametrize("is_eager", [False, True])
def test_the_task_factory_of_a_program_makes_the_task_of_each_call(node, is_eager):
    def numbered(loop, coroutine):
        tenant.set(id(coroutine))
        return asyncio.Task(coroutine, loop=loop)

    async def is_numbered(request):
        return tenant.get() == id(asyncio.current_task().get_coro())

    async def main():
        async with node("hub", "global", "us") as hub:
            await hub.serve("s", is_numbered)
            assert asyncio.get_running_loop().get_task_factory() is None
            asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory if is_eager else numbered)
            assert await hub.request("s", None, reply=bool) is not is_eager
            asyncio.get_running_loop().set_task_factory(None)

    asyncio.run(main())


@pytest.mark.slow
async def test_a_thread_keeps_its_locals_and_no_context_variable(node):
    local = threading.local()

    def handle(request):
        found = tenant.get(), getattr(local, "connection", None)
        tenant.set(request.payload)
        local.connection = "open"
        return found

    def block():
        with sync.Client(port_of(hub)) as client:
            client.serve("s", handle)
            return [client.request("s", it).payload for it in ("ada", "bob")]

    async with (hub := node("hub", "global", "us")):
        assert await anyio.to_thread.run_sync(block) == [[None, None], [None, "open"]]


@pytest.mark.slow
async def test_a_handler_does_not_find_the_request_of_the_one_that_served_it(node):
    async def inner(request):
        return current_request().service

    class Outer:
        async def deploy(self) -> None:
            await hub.serve("inner", inner)

    async with node("hub", "global", "us") as hub:
        await hub.serve_all(Outer, Outer())
        await hub.stub(Outer).deploy()
        with pytest.raises(InvalidInputError, match="expected a call in a method"):
            await hub.request("inner", None)


@pytest.mark.slow
@each_kind
async def test_a_subscriber_that_changes_its_payload_changes_no_other(it):
    async with it.subscribe("orders") as first, it.subscribe("#") as second:
        await it.publish("orders", {"items": [1]})
        (await anext(first)).payload["items"].clear()
        assert (await anext(second)).payload == {"items": [1]}
