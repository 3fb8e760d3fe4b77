"""A node with several transports: what one error says of all of them."""

from types import SimpleNamespace

import pytest

from mpreg_core import TransportError
from mpreg_core.names import Endpoint
from mpreg_node.runtime.transports import Relay, Transports

pytestmark = pytest.mark.anyio


class Dead:
    """A transport that reaches nobody."""

    def __init__(self, *, definite):
        self.error = TransportError("nobody answers", definite=definite)

    async def send(self, to, plane, frames):
        raise self.error


@pytest.mark.parametrize(("by_relay", "by_sockets"), [(True, True), (False, True), (True, False)])
async def test_frames_certainly_did_not_leave_if_all_transports_say_so(by_relay, by_sockets):
    relay = Relay("broker", ("global",), Dead(definite=by_relay))
    transports = Transports(Dead(definite=by_sockets), [relay], lambda bound: None)
    state = SimpleNamespace(members_at=lambda to: ())
    transports._driver = SimpleNamespace(core=SimpleNamespace(state=state), seals=None)
    with pytest.raises(TransportError) as raised:
        await transports.send(Endpoint("peer", 1), "routing", [b"1"])
    assert raised.value.definite is (by_relay and by_sockets)


async def test_a_member_is_reached_by_the_transport_of_its_pool_as_soon_as_the_pool_has_one():
    """The member says so first. At that moment, this node still reaches it over sockets, and remembers that."""
    above, below = (Relay("broker", tiers, Dead(definite=True)) for tiers in (("global",), ()))
    transports = Transports(Dead(definite=True), [above, below], lambda bound: None)
    member = SimpleNamespace(status="alive", speaks=[SimpleNamespace(family="transport", strategy="broker")])
    state = SimpleNamespace(members_at=lambda to: [(SimpleNamespace(tier="regional"), member)])
    told = []
    transports._driver = SimpleNamespace(core=SimpleNamespace(state=state), on_link=lambda *link: told.append(link))
    peer = Endpoint("peer", 1)
    assert transports.way(peer) is transports.sockets
    below.trouble = "no server"
    transports.assign("regional", below)
    assert transports.way(peer) is below.transport
    transports.assign("regional", None)
    assert transports.way(peer) is transports.sockets
    assert told == [(False, "no server", ("regional",)), (True, "", ("regional",))]
