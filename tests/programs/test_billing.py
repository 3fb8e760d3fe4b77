# test_billing.py
from mpreg_client import Client, Request


async def total(request: Request) -> dict[str, int]:
    return {"total": sum(request.payload["items"])}


async def test_items_are_added_up(mpreg_client: Client) -> None:
    await mpreg_client.serve("billing.total", total)
    reply = await mpreg_client.request("billing.total", {"items": [1, 2]})
    assert reply.payload == {"total": 3}
