"""A service's own errors arrive as their class, and are answers."""

import pickle
import sys
from dataclasses import dataclass
from datetime import date

import anyio
import pytest
from real_nodes import port_of

from mpreg_client import Client, HandlerError, ServiceError, request_body, serving_body
from mpreg_client.runtime.handler_call import failure_of
from mpreg_client.wire.error_details import ErrorDetails
from mpreg_client.wire.service_errors import details_for, service_error

pytestmark = pytest.mark.anyio


@dataclass
class SoldOutError(ServiceError):
    item: str
    until: date | None = None


class ClosedError(ServiceError):
    def __init__(self, day: date, note=None):
        super().__init__(f"closed on {day}")
        self.day, self.note = day, note


SOLD_OUT = ("tea", date(2027, 1, 1))


def test_an_error_keeps_its_class_its_text_and_the_types_of_its_fields():
    sent = ClosedError(date(2027, 1, 1), [1])
    got = pickle.loads(pickle.dumps(service_error(details_for(sent), str(sent), "hub")))  # noqa: S301
    assert (type(got), str(got), got.day, got.note, got.where) == (ClosedError, str(sent), sent.day, [1], "hub")


@pytest.mark.parametrize(
    ("body", "kind"),
    [(b'{"item":"a","code":1,"add_note":1}', SoldOutError), (b"{}", ServiceError), (b"[", ServiceError)],
)
def test_an_unknown_class_is_not_imported_and_arrives_as_the_nearest_base_that_fits(body, kind):
    details = ErrorDetails(
        body=body, classes=(("this", "Unknown"), ("builtins", "SystemExit"), ("shop", "SoldOutError"))
    )
    got = service_error(details, "no", "hub")
    assert (type(got), got.error_name, got.code, callable(got.add_note)) == (kind, "Unknown", "handler_failed", True)
    assert "this" not in sys.modules
    assert details_for(got) == details


@pytest.mark.parametrize(
    ("note", "says"),
    [(object(), "of type object"), ((1,), "arrive as list"), ("x" * 70_000, "at most")],
    ids=["unknown", "changed", "large"],
)
def test_an_error_whose_fields_cannot_arrive_is_a_failure_that_says_why(note, says):
    code, details, message, _ = failure_of(ClosedError(date(2027, 1, 1), note), "shop", "")
    assert (code, details) == ("handler_failed", b"")
    assert says in message


def test_a_field_cannot_hide_an_attribute_of_all_errors():
    with pytest.raises(TypeError, match=r"BadError\.code"):

        class BadError(ServiceError):
            code: int


@pytest.mark.slow
async def test_requests_streams_and_bodies_carry_it(node, caplog):
    async def fail(request, body=None):
        raise SoldOutError(*SOLD_OUT)

    async def count(up_to: int):
        for number in range(up_to):
            yield number
        await fail(None)

    async def read(caller, up_to):
        return [it async for it in caller.stream("count", up_to)]

    hub = node("hub", "local", "us")
    async with hub as running, Client(port_of(hub)) as client, serving_body(client, "body", fail):
        await client.serve("fail", fail)
        await running.serve("count", count)
        for it in (client, running):
            for call in (it.request("fail", 1), read(it, 0), read(it, 2), request_body(it, "body", b"x")):
                with pytest.raises(HandlerError) as caught:
                    await call
                assert caught.value == SoldOutError(*SOLD_OUT)
    assert not [it for it in caplog.records if it.name == "mpreg.handlers"]


@pytest.mark.slow
async def test_an_instance_that_only_raises_it_is_not_ejected_and_its_calls_are_not_retried(node, skipping_clock):
    async def sell(request):
        await anyio.sleep(0.02)

    async def refuse(request):
        await sell(request)
        raise SoldOutError("tea")

    hub, refused = node("hub", "local", "us"), 0
    async with hub as running, Client(port_of(hub)) as full, Client(port_of(hub)) as empty:
        await full.serve("sell", sell)
        await empty.serve("sell", refuse)
        for _ in range(200):
            try:
                await running.request("sell", 1, idempotent=True)
            except SoldOutError:
                refused += 1
        (service,) = await running.services("sell")
    assert 80 <= refused <= 120
    assert service.status == "healthy"
