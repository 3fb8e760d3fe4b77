"""How hosts share the places for handshakes."""

import anyio
import pytest

from mpreg_core import Endpoint
from mpreg_core.sockets import network_of
from mpreg_transport_tcp.handshakes import Handshakes, InboundConnection


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_clock")
async def test_a_host_that_ends_no_handshake_keeps_only_itself_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mpreg_transport_tcp.handshakes.HANDSHAKES_MAX", 2)
    monkeypatch.setattr("mpreg_transport_tcp.handshakes.EVICT_AFTER_S", 0.05)
    handshakes, let_in = Handshakes(), []

    async def begin(port: int) -> None:
        guest = InboundConnection(Endpoint("192.0.2.1", port))
        with guest.scope:
            async with handshakes.slot_for(guest):
                let_in.append(port)
                await anyio.sleep_forever()

    async with anyio.create_task_group() as crowd:
        for port in range(200):
            crowd.start_soon(begin, port)
        await anyio.wait_all_tasks_blocked()
        with anyio.fail_after(5):
            async with handshakes.slot_for(InboundConnection(Endpoint("192.0.2.2", 1))):
                assert len(let_in) < 100
        crowd.cancel_scope.cancel()
    assert not handshakes._began
    assert not handshakes._waiting


@pytest.mark.parametrize(
    ("host", "network"),
    [
        ("192.0.2.1", "192.0.2.1"),
        ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::/64"),
        ("2001:db8:1:2::1", "2001:db8:1:2::/64"),
        ("fe80::1%eth0", "fe80::/64"),
    ],
)
def test_all_addresses_of_a_64_count_as_one_host(host: str, network: str) -> None:
    assert network_of(host) == network
