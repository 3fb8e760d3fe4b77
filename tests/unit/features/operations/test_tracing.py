"""A request that is followed over three nodes: where the time went, also if nobody answered."""

import anyio
import pytest
from real_nodes import until

from mpreg_core.errors import InvalidInputError
from mpreg_node.features.requests.lifecycle.requests import Requests

pytestmark = pytest.mark.anyio


@pytest.fixture
async def above(node):
    """The first of three nodes, each below the other. The last one, `l`, serves `hangs`."""

    async def hangs(request):
        await anyio.sleep_forever()

    world = node("g", "global", "us")
    async with world as g:
        region = node("r", "regional", "us", above=world)
        async with region, node("l", "local", "us", above=region) as local:
            await local.serve("hangs", hangs)
            await until(lambda: any(hub.id == "r" and "hangs" in hub.services for hub in g.hubs()))
            yield g


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_if_nobody_answers_in_time_the_last_node_says_where_the_time_went(above):
    """The first node gives up first. It asks the others."""
    trace = await above.trace("hangs", None, timeout=0.5)
    assert (trace.outcome, trace.where) == ("timeout", "l")
    assert [hop.node for hop in trace.hops] == ["g", "r", "l"]
    assert trace.hops[-1].here_seconds > trace.hops[0].here_seconds
    (past,) = above.traces()
    assert (past.service, past.outcome, past.where) == ("hangs", "timeout", "g")


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_the_last_node_is_asked_also_if_one_on_the_way_gave_up_first(monkeypatch, above):
    admit = Requests.admit

    def time_out_at_r(self, pending):
        admit(self, pending)
        if (self._state.id, pending.flow.service) == ("r", "hangs"):
            self._time_out(pending)

    monkeypatch.setattr(Requests, "admit", time_out_at_r)
    trace = await above.trace("hangs", None, timeout=0.5)
    assert (trace.outcome, trace.where) == ("timeout", "l")


@pytest.mark.slow
async def test_what_cannot_begin_is_an_error(above):
    with pytest.raises(InvalidInputError, match="expected a timeout over 0"):
        await above.trace("hangs", None, timeout=0)
    assert above.traces() == []


@pytest.mark.usefixtures("virtual_clock")
async def test_looking_at_the_federation_is_no_traffic(above):
    def counted():
        return sum(value for (name, _), value in above.counters().items() if name == "mpreg_requests_total")

    before = counted()
    assert len(await above.federation()) == 3
    assert counted() == before
    await above.trace("hangs", None, timeout=0.2)
    assert counted() == before + 1, "the request itself, and not the question how it ended"
