"""Middleware around calls, handlers and the bodies of loops."""

from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar

import pytest
from each_kind import each_kind

from mpreg_client import ForbiddenError, HandlerError, InvalidInputError

tenant = ContextVar("tenant", default="")


@contextmanager
def pass_tenant(operation):
    token = tenant.set(operation.headers.setdefault("tenant", tenant.get()))
    try:
        yield
    finally:
        tenant.reset(token)


def recording(it):
    seen = []

    @contextmanager
    def record(operation):
        try:
            yield
        except Exception as error:
            seen.append((operation.kind, operation.name, type(error)))
            raise
        seen.append((operation.kind, operation.name, getattr(operation.result, "payload", operation.result)))

    it.add_middleware(record)
    return seen


async def invert(number: int):
    return 1 / number


@pytest.mark.slow
@each_kind
async def test_middleware_sees_results_and_errors_and_no_internal_call(it):
    await it.serve("invert", invert)
    seen = recording(it)
    it.add_middleware(lambda operation: suppress(Exception))
    await it.state.put("key", 1)
    assert await it.request("invert", 2, reply=float) == 0.5
    with pytest.raises(HandlerError):
        await it.request("invert", 0)
    assert seen == [
        ("handle", "invert", 0.5),
        ("request", "invert", 0.5),
        ("handle", "invert", ZeroDivisionError),
        ("request", "invert", HandlerError),
    ]


@pytest.mark.slow
@each_kind
async def test_the_first_middleware_is_the_outermost_and_may_refuse(it):
    @contextmanager
    def guard(operation):
        if operation.kind == "handle":
            raise ForbiddenError(f"not for {operation.received.service}")
        yield

    seen = recording(it)
    it.add_middleware(guard)
    await it.serve("invert", invert)
    with pytest.raises(ForbiddenError, match="not for invert"):
        await it.request("invert", 0)
    assert seen == [("handle", "invert", ForbiddenError), ("request", "invert", ForbiddenError)]


@pytest.mark.slow_except_first
@each_kind
async def test_a_tenant_follows_a_request_a_message_a_job_and_a_stream(it):
    async def order(request):
        await it.publish("ordered", 1)

    async def whose(request):
        yield tenant.get()

    it.add_middleware(pass_tenant)
    await it.serve("order", order)
    await it.serve("whose", whose)
    found = []
    async with it.subscribe("ordered") as messages:
        for name in ("a", "b"):
            await it.request("order", 1, headers={"tenant": name})
            async for _ in messages:
                await it.queue("mail").put(1)
                break
            assert tenant.get() == ""
    async for job in it.queue("mail").work(until_empty=True):
        found += [item async for item in it.stream("whose", None)]
        await job.ack()
    assert (found, tenant.get()) == (["a", "b"], "")


@pytest.mark.slow
@each_kind
async def test_the_error_of_a_loop_reaches_the_middleware_at_the_end_of_the_block(it):
    seen = recording(it)
    await it.queue("mail").put(1, 0)
    with suppress(ZeroDivisionError):
        async with it.queue("mail").work() as jobs:
            async for job in jobs:
                await invert(job.payload)
                await job.ack()
    with suppress(ZeroDivisionError):
        async with it.subscribe("a.*", queue="group") as messages:
            await it.publish("a.b", 0)
            async for message in messages:
                await invert(message.payload)
    assert seen == [
        ("put", "mail", None),
        ("work", "mail", None),
        ("work", "mail", ZeroDivisionError),
        ("publish", "a.b", 0),
        ("receive", "a.b", ZeroDivisionError),
    ]


@pytest.mark.slow
@each_kind
async def test_a_stream_is_one_operation_at_each_end(it):
    async def inverses(first: int):
        for number in range(first, -1, -1):
            yield 1 / number

    seen = recording(it)
    await it.serve("inverses", inverses)
    with pytest.raises(HandlerError):
        _ = [item async for item in it.stream("inverses", 600)]
    assert seen == [("handle", "inverses", ZeroDivisionError), ("request", "inverses", HandlerError)]


@pytest.mark.slow
@each_kind
async def test_what_is_no_middleware_is_explained(it):
    async def wraps(operation):
        yield

    for wrong in (7, invert, asynccontextmanager(wraps), pass_tenant.__wrapped__):
        with pytest.raises(InvalidInputError, match=r"contextlib\.contextmanager"):
            it.add_middleware(wrong)
    it.add_middleware(repr)
    with pytest.raises(InvalidInputError, match="expected a context manager"):
        await it.publish("a", 1)
