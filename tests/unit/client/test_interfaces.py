"""Interfaces and their stubs."""

import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from datetime import date
from pathlib import Path
from typing import Any, Generic, Protocol, TypeVar

import anyio
import pytest
from real_nodes import port_of

from mpreg_client import (
    Client,
    HandlerError,
    InvalidInputError,
    NoRouteError,
    Principal,
    Request,
    Stream,
    current_request,
    fake_request,
    sync,
    with_options,
)
from mpreg_client.interfaces.methods import methods_of
from mpreg_client.interfaces.server import handlers_of

pytestmark = pytest.mark.anyio

T = TypeVar("T")
DAY = date(2027, 1, 1)


class HTTPDiary(Protocol):
    async def write(self, day: date, photo: bytes = b"\xff", *, name: str = "") -> tuple[date, str, str]: ...

    async def headers(self) -> dict[str, Any]: ...

    def days(self, count: int = 2) -> AsyncIterator[date]: ...


class BlockingDiary:
    def write(self, day, photo, *, name):
        return day, photo.hex(), name

    def headers(self):
        return dict(current_request().headers) or {"today": DAY}

    def days(self, count):
        yield from [DAY] * count * len(current_request().headers)


class Diary:
    async def write(self, day, photo, *, name):
        return day, photo.hex(), name

    async def headers(self):
        return BlockingDiary().headers()

    async def days(self, count):
        for day in BlockingDiary().days(count):
            yield day


async def use(caller):
    diary = caller.stub(HTTPDiary, headers={"a": "1"}, idempotent=True, hedge=9)
    assert await diary.write(DAY, name="ada") == (DAY, "ff", "ada")
    assert await with_options(diary, headers={"b": "2"}).headers() == {"a": "1", "b": "2"}
    assert [it async for it in diary.days()] == [DAY, DAY]
    assert (await caller.request("http_diary.write", {"day": "2027-01-01"})).payload == ["2027-01-01", "ff", ""]
    with pytest.raises(HandlerError, match=r"the reply\[...\] is of type date"):
        await caller.stub(HTTPDiary.headers)()
    with pytest.raises(InvalidInputError, match="missing a required argument: 'day'"):
        await diary.write()
    with pytest.raises(AttributeError, match="did you mean 'write'"):
        await diary.wirte(DAY)


@pytest.mark.slow
async def test_a_client_and_a_node_serve_and_call_an_interface(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        for server, caller in ((client, running), (running, client)):
            services = await server.serve_all(HTTPDiary, Diary())
            await use(caller)
            for service in services:
                await server.stop_serving(service)


@pytest.mark.slow
async def test_a_blocking_client_does_both_with_the_same_interface(node):
    def block():
        with sync.Client(port_of(hub)) as client:
            client.serve_all(HTTPDiary, BlockingDiary())
            assert client.stub(HTTPDiary).write(DAY, b"") == (DAY, "", "")
            assert list(client.stub(HTTPDiary.days, headers={"a": "1"})(1)) == [DAY]
            anyio.from_thread.run(use, running)

    hub = node("hub", "local", "us")
    async with hub as running:
        await anyio.to_thread.run_sync(block)


class Store(Generic[T]):
    async def echo(self, value: T) -> T:
        return value


class Days(Store[date]):
    pass


@pytest.mark.slow
async def test_a_base_gives_its_methods_and_a_failure_leaves_none_served(node):
    broken = type("Broken", (Days,), {"x" * 300: Days.echo})
    async with node("hub", "local", "us") as hub:
        with pytest.raises(InvalidInputError):
            await hub.serve_all(broken, broken())
        await hub.serve_all(Days, Days())
        assert await hub.stub(Days).echo(DAY) == DAY
        assert [it.name for it in await hub.services() if it.instances] == ["days.echo"]


class Forgetful(HTTPDiary):
    pass


class Narrow(Diary):
    async def write(self, day):
        pass


class Whole(Diary):
    async def days(self, count):
        return []


class Curious:
    async def who(self, request: Request):
        pass


@pytest.mark.parametrize(
    ("interface", "implementation", "says"),
    [
        (HTTPDiary, Forgetful(), "expected an implementation of HTTPDiary.write"),
        (HTTPDiary, Narrow(), "expected the parameters of HTTPDiary.write"),
        (HTTPDiary, Whole(), "`yield` its items"),
        (HTTPDiary, BlockingDiary(), "expected `async def`"),
        (HTTPDiary, Diary, "make an instance"),
        (Diary(), HTTPDiary, "expected a Protocol or a class"),
        (Curious, Curious(), "current_request"),
    ],
)
def test_a_wrong_implementation_is_refused_before_anything_is_served(interface, implementation, says):
    with pytest.raises(InvalidInputError, match=says):
        handlers_of(interface, implementation, "", is_blocking=False)


@pytest.mark.slow
@pytest.mark.timeout(180)
@pytest.mark.skipif(not shutil.which("node"), reason="needs node")
def test_pyright_reports_the_mistakes_that_mypy_does():
    script = Path(pytest.importorskip("pyright").__file__).parent / "dist/index.js"
    command = ["node", script, "--pythonpath", sys.executable, Path(__file__).parents[2] / "typing/interfaces.py"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(("kind", "value"), [(dict, {"today": DAY}), (list, [DAY])])
def test_a_collection_without_arguments_is_checked_too(kind, value):
    with pytest.raises(InvalidInputError, match="is of type date, and would arrive as str"):
        Client("127.0.0.1:1").stub(Store[kind]).echo(value).close()


@pytest.mark.slow
async def test_the_stub_of_an_inherited_method_needs_its_class_and_says_so(node):
    async with node("hub", "global", "us") as hub:
        await hub.serve_all(Days, Days())
        assert await hub.stub(Days.echo, of=Days)(DAY) == DAY
        with pytest.raises(NoRouteError, match=r"from Store.echo: .* `stub\(Interface.echo, of=Interface\)`"):
            await hub.stub(Days.echo, timeout=0.2)(1)
        with pytest.raises(NoRouteError, match="inherits"):
            await anext(hub.stub(Forgetful.days, timeout=0.2)())
        with pytest.raises(InvalidInputError, match="expected a public method of"):
            hub.stub(Diary.write, of=Days)


def test_a_method_may_be_declared_to_return_a_stream():
    class Chat(Protocol):
        def tokens(self) -> Stream[str]: ...

        def blocking(self) -> sync.Stream[str]: ...

    assert [(it.is_stream, it.gives) for it in methods_of(Chat).values()] == [(True, str)] * 2


async def test_a_unit_test_chooses_the_caller_and_the_headers():
    with fake_request(identity=Principal("ada", ("support",)), headers={"Tenant": "acme"}) as request:
        assert await Diary().headers() == {"tenant": "acme"}
        assert (current_request().identity.subject, request.is_caller_gone) == ("ada", False)
    with pytest.raises(InvalidInputError, match="expected a call in a method"):
        current_request()
    with pytest.raises(InvalidInputError, match="expected a `Principal"), fake_request(identity="ada"):
        pass
