"""Which plugin speaks to an application, and how what it says or raises comes back."""

import anyio
import pytest

from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.outcomes import UNSUPPORTED
from mpreg_core import CallerSpec
from mpreg_core.errors import HandlerError, InvalidInputError, UnavailableError
from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.actions import Invoke
from mpreg_node.runtime.callers import CHECKS_MAX, Callers

pytestmark = pytest.mark.anyio

SAYS = {
    "json": ("application/json", b"1"),
    "text": ("text/plain", b"hello"),
    "nothing": ("", b"hello"),
    "gone": UnavailableError("gone"),
    "failed": HandlerError("it answered 500"),
    "bug": KeyError("x"),
}


class Shop:
    """Says what the end of the address names."""

    def __init__(self, networks):
        self.networks, self.closed = networks, False

    async def post(self, call):
        self.call = call
        return self.says(call.address)

    async def check(self, address):
        if "hangs" in address:
            await anyio.sleep_forever()
        return self.says(address)

    def says(self, address):
        said = SAYS.get(address.partition(":")[2], "sick")
        if isinstance(said, Exception):
            raise said
        return said

    async def close(self):
        self.closed = True


@pytest.fixture
def shops():
    """All that were made."""
    return []


@pytest.fixture
async def callers(shops):
    def create(networks):
        shops.append(Shop(networks))
        return shops[-1]

    return Callers(
        [CallerSpec(name="shop", summary="can call shops", schemes=("shop", "shops"), create=create)], ["10.0.0.0/8"]
    )


@pytest.mark.parametrize(
    ("says", "code", "answer", "delivered", "message"),
    [
        ("json", "", b"1", True, ""),
        ("text", "handler_failed", b"", True, "shop:text answered text/plain: expected JSON"),
        ("nothing", "handler_failed", b"", True, "shop:nothing answered without a type: expected JSON"),
        ("gone", "unavailable", b"", False, "gone"),
        ("failed", "handler_failed", b"", True, "it answered 500"),
        ("bug", "handler_failed", b"", True, "shop:bug: KeyError: 'x'"),
    ],
)
async def test_a_request_to_an_application_ends_in_words(callers, says, code, answer, delivered, message):
    ended = await callers.post(Invoke("id-1", "pay", b"1", ("a",), NEVER_NS, f"shop:{says}"))
    assert (ended[0], ended[1], ended[3]) == (code, answer, delivered)
    assert ended[2].startswith(message)


@pytest.mark.parametrize(
    ("headers", "code"),
    [(b'{"tenant":"a"}', UNSUPPORTED.code), (b'{"baggage":"a=1"}', ""), (b'{"a":"\\r\\n"}', "invalid")],
)
async def test_a_plugin_gets_no_headers_that_it_would_drop_or_that_are_invalid(callers, shops, headers, code):
    envelope = RequestEnvelope(b"1", 1000, headers=headers)
    ended = await callers.post(Invoke.of("id-1", "pay", envelope, ("a",), NEVER_NS, "shop:json", idempotent=False))
    assert (ended[0], ended[3], bool(shops)) == (code, not code, not code)


async def test_one_caller_is_made_when_it_is_needed_and_closed_at_the_end(callers, shops):
    assert shops == []
    assert [await callers.check(address, 5) for address in ("shop:a", "shops:gone", "shop:bug")] == [
        "sick",
        "gone",
        "KeyError: 'x'",
    ]
    (shop,) = shops
    assert (shop.networks, shop.closed) == (["10.0.0.0/8"], False)
    await callers.close()
    assert shop.closed


async def test_an_address_that_no_plugin_speaks_to_is_refused_when_its_application_registers(callers):
    callers.need(["shop:a", "shops:b"])
    with pytest.raises(InvalidInputError, match=r"no plugin on this hub can call bank:x \(known: shop, shops\)"):
        callers.need(["shop:a", "bank:x"])
    assert "no plugin on this hub can call bank:x" in await callers.check("bank:x", 5)


@pytest.mark.slow
async def test_hung_checks_fail_no_other_and_delay_it_only_once(callers):
    for timeout_s in (0.2, 600):
        with anyio.fail_after(30):
            async with anyio.create_task_group() as tasks:
                for number in range(CHECKS_MAX):
                    tasks.start_soon(callers.check, f"shop:hangs{number}", timeout_s)
                await anyio.wait_all_tasks_blocked()
                assert await callers.check("shop:a", 0.01) == "sick"
                if timeout_s == 600:
                    tasks.cancel_scope.cancel()
