"""What programs write, for `mypy --strict` alone: nothing runs this. If mypy refuses a line here, mpreg is wrong."""

from dataclasses import dataclass
from typing import assert_type

from msgspec import Struct

from mpreg_client import Client, Cluster, Federation, Job, Queue, Request, StateEntry, sync
from mpreg_node import Node


class Order(Struct):
    item: str


@dataclass
class Paid:
    total: int


async def pay(order: Order) -> Paid:
    return Paid(len(order.item))


async def plain(request: Request) -> dict[str, int]:
    return {"length": len(request.payload)}


def pay_now(order: Order) -> Paid:
    return Paid(len(order.item))


async def with_a_client(client: Client) -> int:
    await client.serve("pay", pay)
    await client.serve("plain", plain)
    paid = await client.request("pay", Order("tea"), reply=Paid, timeout=2.0)
    reply = await client.request("pay", Order("tea"))
    await client.register(Cluster(id="shop", services=["sell"], endpoints=["http://shop-1:9000/"]))
    maybe = await client.request("pay", Order("tea"), reply=Paid | None)
    await client.state.put("last", paid if maybe is None else maybe)
    await client.state.put("last", Order("tea"), if_absent=True)
    async for limit in client.state.watch("limit", int, default=None):
        if limit is not None:
            return limit + paid.total + len(reply.path)
    async for either in client.state.watch("limit", int | None):
        print(either)
    async for change in client.state.watch_prefix("limits/", int):
        print(change.key, "is gone" if change.value is None else change.value + 1)
    return 0


async def values_have_their_types(client: Client, node: Federation, blocking: sync.Client) -> int:
    known: list[StateEntry[int]] = [await client.state.get("limit", int), blocking.state.get("limit", int)]
    known += [*await client.state.list("limits/", int), *blocking.state.list("limits/", int)]
    maybe = (await node.state.get("limit", int | None, consistency="linearizable")).value
    untyped: str = (await node.state.get("name")).value
    assert_type(maybe, int | None)
    assert_type(blocking.state.get("last", Order).value.item, str)
    for change in blocking.state.watch_prefix("limits/", int):
        assert_type(change.value, int | None)
    for limit in blocking.state.watch("limit", int | None):
        assert_type(limit, int | None)
    return sum(entry.value for entry in known) + len(untyped)


async def jobs_have_their_types(client: Client, node: Federation, blocking: sync.Client) -> None:
    orders: Queue[Order] = client.queue("orders", Order)
    await orders.put(Order("tea"), key="ann")
    await orders.put(Paid(3))  # type: ignore[arg-type]
    async with orders.work(ahead=5) as jobs:
        async for job in jobs:
            assert_type(job.payload.item, str)
            await done(job)
    async for other in node.queue("orders", Order).work():
        await done(other)
    blocking.queue("orders", Order).put(Order("tea"))
    for again in blocking.queue("orders", Order).work(until_empty=True):
        assert_type(again.payload.item, str)
    async for any_job in client.queue("mail").work():
        print(any_job.payload["to"])


async def done(job: Job[Order]) -> None:
    await job.ack()


async def with_either(federation: Federation) -> int:
    async with federation.lock("nightly") as lock:
        await federation.queue("mail").put(Order("tea"))
        async for job in federation.queue("mail").work():
            await federation.state.put("last", job.attempt)
            return lock.token + (await federation.request("pay", Order("tea"), reply=Paid)).total
    return 0


async def with_a_node(node: Node, client: Client) -> int:
    async with node as running:
        await with_either(running)
        await with_either(client)
        await running.serve("pay", pay)
        await running.state.put("last", Order("tea"))
        assert_type((await running.state.get("last", Order)).value.item, str)
        assert_type(running.state.list("last", Order)[0][0].value.item, str)
        maybe = await running.request("pay", Order("tea"), reply=Paid | None)
        return 0 if maybe is None else maybe.total


def without_await(client: sync.Client) -> int:
    client.serve("pay", pay_now)
    client.state.put("last", Order("tea"))
    maybe = client.request("pay", Order("tea"), reply=Paid | None)
    client.propose("last", Paid(0 if maybe is None else maybe.total))
    return client.request("pay", Order("tea"), reply=Paid).total + len(client.request("pay", Order("tea")).path)
