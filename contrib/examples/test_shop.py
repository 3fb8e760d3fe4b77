"""The tests of `shop.py`: the service runs inside the test, and the test serves the stock."""

from collections.abc import Iterator

import httpx2
import pytest

from mpreg_client import Client, Request

pytest.importorskip("fastapi", reason="FastAPI is not installed")


@pytest.fixture
def web(mpreg_client: Client) -> Iterator[httpx2.AsyncClient]:
    from shop import app, client_of

    app.dependency_overrides[client_of] = lambda: mpreg_client
    yield httpx2.AsyncClient(transport=httpx2.ASGITransport(app=app), base_url="http://shop")
    app.dependency_overrides.clear()


async def take(request: Request) -> dict[str, int]:
    return {"left": 5 - request.payload["count"]}


async def test_an_order_takes_goods_and_leaves_a_letter(mpreg_client: Client, web: httpx2.AsyncClient) -> None:
    await mpreg_client.serve("stock.take", take)
    answer = await web.post("/orders", json={"item": "tea", "count": 2, "email": "ann@example.org"})
    assert (answer.status_code, answer.json()) == (202, {"left": 3})
    job = await anext(mpreg_client.queue("mail").work())
    assert job.payload == {"to": "ann@example.org", "text": "2 x tea will come soon"}


async def test_too_large_an_order_is_refused(mpreg_client: Client, web: httpx2.AsyncClient) -> None:
    await mpreg_client.serve("stock.take", take)
    answer = await web.post("/orders", json={"item": "tea", "count": 6, "email": "ann@example.org"})
    assert (answer.status_code, answer.json()) == (409, {"detail": "too few of tea"})
