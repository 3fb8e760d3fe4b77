"""Where a hub calls applications: never at link-local addresses, and only in the networks that its operator allows."""

from socket import gaierror

import anyio
import pytest

from mpreg_applications.network import Network
from mpreg_applications.plugin import mpreg_callers
from mpreg_core.units import NEVER_NS
from mpreg_node.kernel.actions import Invoke
from mpreg_node.runtime.callers import Callers


@pytest.mark.parametrize(
    ("networks", "address", "is_allowed"),
    [
        ([], "10.0.0.7", True),
        ([], "127.0.0.1", True),
        ([], "2001:db8::7", True),
        ([], "169.254.169.254", False),
        ([], "::ffff:169.254.169.254", False),
        ([], "fe80::1%eth0", False),
        (["10.0.0.0/8", "fd00::/8"], "10.0.0.7", True),
        (["10.0.0.0/8", "fd00::/8"], "::ffff:10.0.0.7", True),
        (["10.0.0.0/8", "fd00::/8"], "fd00::7", True),
        (["10.0.0.0/8", "fd00::/8"], "127.0.0.1", False),
        (["10.0.0.0/8", "fd00::/8"], "fe80::1", False),
        (["169.254.7.0/24"], "169.254.7.1", True),
    ],
)
def test_an_application_may_be_where_the_operator_allows_it(networks, address, is_allowed):
    assert Network(networks).allows(address) is is_allowed


@pytest.mark.anyio
@pytest.mark.parametrize("scheme", ["http", "tcp", "grpc"])
async def test_a_hub_sends_nothing_to_a_forbidden_address_whatever_its_name(scheme):
    async def fail(stream):
        pytest.fail("the hub connected")

    callers = Callers(mpreg_callers(), ["10.0.0.0/8"])
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, fail)
        url = f"{scheme}://localhost:{listener.extra(anyio.abc.SocketAttribute.local_port)}"
        assert "this hub may not call 127.0.0.1" in (await callers.check(url, 5)).replace("::1, ", "")
        if scheme == "http":
            code, _, message, delivered = await callers.post(Invoke("c", "s", b"1", ("a",), NEVER_NS, url))
            assert (code, delivered) == ("unavailable", False)
            assert "hubs.application_networks" in message
        tasks.cancel_scope.cancel()
    await callers.close()


@pytest.mark.anyio
async def test_a_check_says_that_a_name_does_not_resolve(monkeypatch):
    async def fail(*_, **__):
        raise gaierror(-2, "Name or service not known")

    monkeypatch.setattr(anyio, "getaddrinfo", fail)
    callers = Callers(mpreg_callers())
    assert "shop.example: name or service not known" in await callers.check("http://shop.example", 5)
    await callers.close()
