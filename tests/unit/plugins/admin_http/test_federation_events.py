"""The events of other hubs: between real nodes, and the bounds against hubs in memory."""

import time
from types import SimpleNamespace

import anyio
import pytest
from real_nodes import node, plugins, until

from mpreg_admin_http.federation_events import HUBS_PER_POLL_MAX, KEPT_MAX, FederationEvents
from mpreg_core import MemberSeen, NoRouteError, PoolSeen, Reply

__all__ = ["node", "plugins"]

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.mark.slow
@pytest.mark.timeout(60)
async def test_a_global_hub_learns_once_that_a_node_joined_and_left_a_pool_below(node):
    top = node("g", "global", "us")
    async with top as g:
        middle = node("r", "regional", "us", above=top)
        async with middle as r:
            async with node("l", "local", "us", above=middle) as low:
                await until(lambda: r.status().parent_hub == "g" and low.status().parent_hub == "r")
            events, changes = FederationEvents(), []
            with anyio.fail_after(30):
                while not {"left", "failed"} & {*changes}:
                    await anyio.sleep(0.1)
                    of_l = [each for each in await events.read(g) if each.event.get("member", {}).get("id") == "l"]
                    changes = [each.event["change"] for each in of_l]
    assert (changes[0], changes.count("joined")) == ("joined", 1)
    assert {(each.node, each.pool) for each in of_l} == {("r", "regional:us")}


class Hubs:
    """A node `a`, and hubs that each lead a pool. `answer(hub)` gives the reply of a hub's first poll."""

    def __init__(self, count, answer):
        self.since = {f"h{number}": 1.0 for number in range(count)}
        self.answer = answer
        self.polled = []

    def status(self):
        return SimpleNamespace(node=SimpleNamespace(id="a"))

    async def federation(self):
        members = {hub: [MemberSeen(hub, "local", "eu", "alive", None, "", at)] for hub, at in self.since.items()}
        return [PoolSeen(f"local:{hub}", "local", hub, time.time(), members[hub]) for hub in members]

    async def request(self, service, payload, *, target, **how):
        self.polled.append(target)
        return Reply(self.answer(target) if payload["last"] == "all" else page(), target, (), 0.0)


def page(*events, hub="h0"):
    told = [{"at": float(at), "node": hub, "pool": f"local:{hub}", "event": each} for at, each in enumerate(events)]
    return {"last": "x-1", "at": 0.0, "events": told}


async def test_a_read_polls_a_bounded_number_of_hubs_and_a_changed_one_again(monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.federation_events.POLL_S", 1e6)
    hubs, events = Hubs(HUBS_PER_POLL_MAX + 3, lambda hub: page()), FederationEvents()
    counts = []
    for _ in range(3):
        await events.read(hubs)
        counts.append(len(hubs.polled))
    assert counts == [HUBS_PER_POLL_MAX, HUBS_PER_POLL_MAX + 3, HUBS_PER_POLL_MAX + 3]
    hubs.since["h2"] = 2.0
    await events.read(hubs)
    assert hubs.polled[counts[-1] :] == ["h2"]


async def test_only_the_newest_notable_events_are_kept_whatever_other_hubs_answer():
    def answer(hub):
        if hub == "h1":
            raise NoRouteError("it is gone")
        notable = [{"type": "ClusterChanged", "cluster": number} for number in range(KEPT_MAX + 5)]
        routine = [{"type": "StateChanged"}, {"type": "MemberChanged", "change": "updated"}, {"type": []}, {}]
        return page(*notable, *routine, {"type": "CoreFailed", "error": "x" * 5000}) if hub == "h0" else "nonsense"

    found = await FederationEvents().read(Hubs(3, answer))
    assert [each.event.get("cluster") for each in found] == list(range(5, KEPT_MAX + 5))
