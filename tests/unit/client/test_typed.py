"""Requests and handlers with types of their own, between real programs."""

from dataclasses import dataclass
from datetime import date
from functools import partial
from math import nan

import anyio
import pytest
from msgspec import Struct
from real_nodes import port_of

from mpreg_client import Client, ReplyTypeError, Request, sync
from mpreg_core.errors import HandlerError, InvalidInputError

pytestmark = pytest.mark.anyio


class Order(Struct):
    item: str
    count: int = 1


@dataclass
class Paid:
    item: str
    on: date


@dataclass
class Post:
    colour: str

    def __post_init__(self):
        self.price = {"red": 1}[self.colour]


@dataclass
class Face:
    png: bytes
    size: float | None = None


async def pay(order: Order) -> Paid:
    return Paid(order.item * order.count, date(2026, 12, 24))


async def pay_later(order: "Order") -> Paid:
    return await pay(order)


class Shop:
    async def pay(self, order: Order) -> Paid:
        return await pay(order)

    async def __call__(self, order: Order) -> Paid:
        return await pay(order)


@pytest.mark.slow
async def test_each_side_sends_and_gets_values_of_its_types(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        for server, asker in ((running, client), (client, running)):
            for handler in (pay, pay_later, Shop().pay, Shop(), partial(pay)):
                await server.serve("pay", handler)
                paid = await asker.request("pay", Order("tea", 2), reply=Paid, timeout=5)
                assert paid == Paid("teatea", date(2026, 12, 24))
            assert (await asker.request("pay", {"item": "tea"})).payload == {"item": "tea", "on": "2026-12-24"}
            assert await asker.request("pay", Order("tea"), reply=dict[str, str]) == {"item": "tea", "on": "2026-12-24"}


@pytest.mark.slow
async def test_a_payload_of_another_type_does_not_reach_the_handler(node):
    called = []

    async def note(order: Order) -> None:
        called.append(order)

    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        for server, asker in ((running, client), (client, running)):
            await server.serve("note", note)
            for payload in ({"item": 3}, b"tea", None):
                with pytest.raises(InvalidInputError, match="note takes a value of type Order: ") as refused:
                    await asker.request("note", payload)
                assert refused.value.definite
    assert called == []


@pytest.mark.slow
async def test_a_reply_of_another_type_is_an_error_that_says_that_the_handler_ran(node):
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        await client.serve("pay", pay)
        for asker in (running, client):
            for kind, says in ((list[Order], r"type list\[.*Order\]: Expected"), (int, "type int"), (bytes, "bytes")):
                with pytest.raises(ReplyTypeError, match=says) as wrong:
                    await asker.request("pay", Order("tea"), reply=kind)
                assert (wrong.value.definite, wrong.value.retryable) == (False, False)


@pytest.mark.slow
async def test_an_error_in_the_code_of_a_type_means_that_the_value_is_not_of_the_type(node):
    async def send(post: Post) -> None:
        raise AssertionError

    async def give(request: Request) -> dict[str, str]:
        return {"colour": "green"}

    green, says = {"colour": "green"}, "of type Post.*: KeyError: 'green'"
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        await running.serve("send", send)
        await running.serve("give", give)
        await running.state.put("k", green, scope="pool")
        for who in (running, client):
            with pytest.raises(InvalidInputError, match=says):
                await who.request("send", green)
            with pytest.raises(ReplyTypeError, match=says):
                await who.request("give", None, reply=Post)
            with pytest.raises(InvalidInputError, match=says):
                await who.state.get("k", Post, scope="pool")
            for watch in (who.state.watch("k", Post, scope="pool"), who.state.watch_prefix("k", Post, scope="pool")):
                with pytest.raises(InvalidInputError, match=says):
                    await anext(watch)


@pytest.mark.slow
async def test_bytes_and_plain_handlers_are_as_before(node):
    async def double(body: bytes) -> bytes:
        return body * 2

    async def plain(request):
        return [request.service, request.payload]

    async def asked(request: Request) -> str:
        return request.service

    async with node("hub", "local", "us") as hub:
        await hub.serve("double", double)
        assert await hub.request("double", b"ab", reply=bytes) == b"abab"
        with pytest.raises(InvalidInputError, match="expected bytes"):
            await hub.request("double", "ab")
        await hub.serve("plain", plain)
        assert await hub.request("plain", 1, reply=list) == ["plain", 1]
        await hub.serve("asked", asked)
        assert await hub.request("asked", 1, reply=str) == "asked"


async def test_pydantic_models_are_sent_and_validated(node):
    pydantic = pytest.importorskip("pydantic")

    class Bill(pydantic.BaseModel):
        total: int = pydantic.Field(gt=0)
        due: date

    async def add(bill: Bill) -> list[Bill]:
        return [bill, Bill(total=bill.total + 1, due=bill.due)]

    async with node("hub", "local", "us") as hub:
        await hub.serve("add", add)
        bill = Bill(total=1, due=date(2026, 12, 24))
        assert [each.total for each in await hub.request("add", bill, reply=list[Bill])] == [1, 2]
        with pytest.raises(InvalidInputError, match="greater than 0"):
            await hub.request("add", {"total": 0, "due": "2026-12-24"})
        with pytest.raises(ReplyTypeError, match="type Bill"):
            await hub.request("add", bill, reply=Bill)


@pytest.mark.slow
async def test_pydantic_models_with_aliases_are_sent_under_their_aliases(node):
    pydantic = pytest.importorskip("pydantic")

    class Line(pydantic.BaseModel):
        unit_price: int = pydantic.Field(alias="unitPrice")

    class Bill(pydantic.BaseModel):
        model_config = pydantic.ConfigDict(alias_generator=lambda name: name.replace("_i", "I"))
        customer_id: int
        lines: list[Line]

    async def echo(bill: Bill) -> Bill:
        return bill

    bill = Bill(customerId=7, lines=[Line(unitPrice=3)])
    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        await running.serve("echo", echo)
        for who in (running, client):
            assert await who.request("echo", bill, reply=Bill) == bill
            await who.state.put("k", bill, scope="pool")
            assert (await who.state.get("k", Bill, scope="pool")).value == bill
            await who.queue("bills", Bill, scope="pool").put(bill)
            async for job in who.queue("bills", scope="pool").work(until_empty=True):
                assert job.payload == {"customerId": 7, "lines": [{"unitPrice": 3}]}
                await job.ack()


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["eventual", "linearizable"])
async def test_objects_are_kept_as_json_and_read_as_objects(node, consistency):
    pydantic = pytest.importorskip("pydantic")

    class Bill(pydantic.BaseModel):
        due: date

    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        for who in (client, running):
            for value in (Order("tea"), Paid("tea", date(2026, 12, 24)), Bill(due=date(2026, 12, 24))):
                await who.state.put("k", [value], scope="pool", consistency=consistency)
                assert await anext(who.state.watch("k", list[type(value)], scope="pool")) == [value]
                change = await anext(who.state.watch_prefix("k", list[type(value)], scope="pool"))
                assert change.value == [value]
                kind, how = list[type(value)], {"scope": "pool", "consistency": consistency}
                assert (await who.state.get("k", kind, **how)).value == [value]
                with pytest.raises(InvalidInputError, match="expected a value of type int, got ") as wrong:
                    await who.state.get("k", int, **how)
                assert wrong.value.where == "k"
                assert [entry.value for entry in await client.state.list("k", kind)] == [[value]]
                assert [entry.value for entry in running.state.list("k", kind)[0]] == [[value]]
            assert (await who.state.get("k", scope="pool")).value == [{"due": "2026-12-24"}]
            assert (await who.propose("p", Order("tea"), scope="pool")).value == {"item": "tea", "count": 1}


@pytest.mark.slow
async def test_bytes_in_an_object_are_kept_in_a_key_as_in_a_job(node):
    hub, face = node("hub", "local", "us"), Face(b"\x89PNG")
    async with hub as running, Client(port_of(hub)) as client:
        for who in (client, running):
            await who.state.put("k", [face], scope="pool")
            assert (await who.state.get("k", list[Face], scope="pool")).value == [face]
            assert (await who.propose("p", face, scope="pool")).value == {"png": "iVBORw==", "size": None}
            await who.queue("faces", Face, scope="pool").put(face)
            job = await anext(who.queue("faces", Face, scope="pool").work())
            assert job.payload == face
            await job.ack()
            for wrong in ([b"x"], {"a": b"x"}, b"x", [nan], Face(b"", nan)):
                with pytest.raises(InvalidInputError):
                    await who.state.put("k", wrong, scope="pool")


@pytest.mark.slow
async def test_a_reply_may_be_of_one_of_several_types(node):
    async def find(item: str) -> Order | None:
        return Order(item) if item else None

    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client:
        await running.serve("find", find)
        for who in (client, running):
            assert await who.request("find", "tea", reply=Order | None) == Order("tea")
            assert await who.request("find", "", reply=Order | None) is None
            with pytest.raises(ReplyTypeError, match=r"of type int \| None"):
                await who.request("find", "tea", reply=int | None)


@pytest.mark.slow
async def test_the_client_without_await_does_the_same(node):
    def pay(order: Order) -> Order:
        return Order(order.item, order.count + 1)

    def use(hub):
        with sync.Client(port_of(hub)) as client:
            client.serve("pay", pay)
            assert client.request("pay", Order("tea"), reply=Order) == Order("tea", 2)
            client.state.put("k", Order("tea"), scope="pool")
            assert client.state.get("k", Order, scope="pool").value == Order("tea")
            assert client.state.list("k", Order)[0].value == Order("tea")
            client.queue("orders", Order, scope="pool").put({"item": "tea"})
            for job in client.queue("orders", Order, scope="pool").work(until_empty=True):
                assert job.payload == Order("tea")
                job.ack()

    hub = node("hub", "local", "us")
    async with hub:
        await anyio.to_thread.run_sync(use, hub)


@pytest.mark.slow
async def test_what_cannot_be_sent_or_read_is_told(node):
    async def unknown(order: "Missing") -> None:  # noqa: F821
        pass

    async def gives(request: Request) -> object:
        return object()

    async with node("hub", "local", "us") as hub:
        with pytest.raises(InvalidInputError, match="name 'Missing' is not defined; import it outside of"):
            await hub.serve("unknown", unknown)
        with pytest.raises(InvalidInputError, match="cannot send objects of type object"):
            await hub.request("gives", object())
        await hub.serve("gives", gives)
        with pytest.raises(HandlerError, match="cannot send objects of type object"):
            await hub.request("gives", 1)
