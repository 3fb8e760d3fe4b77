"""A hub that drains gives away what it has: its clusters, the nodes below it, and the lead of its pools."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from real_nodes import until

from mpreg_core import Cluster, Remaining

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.fixture
def application():
    """The URL of a program that answers 1."""

    class One(BaseHTTPRequestHandler):
        def do_POST(self):
            self.send_response(200)
            self.send_header("content-type", "application/json")
            self.send_header("content-length", "1")
            self.end_headers()
            self.wfile.write(b"1")

        def log_message(self, format, *args):
            """Quietly."""

    with HTTPServer(("127.0.0.1", 0), One) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()
        thread.join()


def homes(api):
    """The registered clusters that a hub serves, and whose they are."""
    return {cluster.id: cluster.home for cluster in api._driver.core.registrations.known()}


async def test_other_hubs_serve_the_clusters_of_a_hub_until_it_is_back(node, application):
    top = node("g", "global", "us")
    async with top:
        above = node("r", "regional", "us", top)
        async with above as r:
            one, other = node("one", "local", "us", above, durable=True), node("other", "local", "us", above)
            async with other as second:
                async with one as first:
                    await until(lambda: len(second.hubs()) > 2 and len(r.members()) == 5)
                    await first.register(Cluster(id="shop", services=("pay",), endpoints=(application,)))
                    await second.register(Cluster(id="own", services=("ship",)))
                    await until(lambda: any("pay" in hub.services for hub in r.hubs()))
                    await until(lambda: any("ship" in hub.services for hub in first.hubs()))  # it knows a hub with room
                    assert first.remaining() == Remaining(clusters=["shop"])
                    await first.drain()
                    await until(lambda: homes(second) == {"own": "", "shop": "one"})
                    assert (await r.request("pay", None)).payload == 1
                assert (await r.request("pay", None)).payload == 1
                async with node("one", "local", "us", above, durable=True) as back:
                    await until(lambda: homes(second) == {"own": ""})
                    assert homes(back) == {"shop": ""}
                    assert (await r.request("pay", None)).payload == 1


async def test_a_drain_tells_what_is_left_and_its_nodes_go_to_another_hub(node):
    top = node("g", "global", "us")
    async with top:
        above = node("r", "regional", "us", top)
        async with above as r:
            one, other = (node(name, "local", "us", above) for name in ("one", "other"))
            async with one as first, other as second, node("c", "cluster", "us", one) as c:
                await until(lambda: c.ready() and len(r.members()) == 5 and len(first.hubs()) > 2)
                assert first.remaining() == Remaining(nodes=["c"])
                await first.drain()
                await until(lambda: first.remaining() == Remaining())
                await until(lambda: second.status().children == ["c"])


async def test_the_nodes_of_a_global_hub_that_drains_go_to_another_one(node):
    top = node("g", "global", "us")
    async with top as g:
        seeds = [f"127.0.0.1:{top.endpoints['membership'].port}"]
        async with node("h", "global", "eu", federation={"seeds": seeds}) as h, node("r", "regional", "us", top) as r:
            await until(lambda: r.ready() and len(h.members()) == 3 and g.status().children == ["r"])
            assert g.remaining().nodes == ["r"]
            await g.drain()
            await until(lambda: g.remaining().nodes == [])
            await until(lambda: h.status().children == ["r"])


async def test_another_voter_leads_a_pool_whose_leader_drains(node):
    raft = {"consensus": {"strategy": "raft"}}
    top = node("g", "global", "us", **raft)
    async with top as g, node("r", "regional", "us", top, **raft) as r, node("s", "regional", "eu", top, **raft) as s:
        nodes = {"g": g, "r": r, "s": s}

        def leader():
            voters = g.consensus_status()["pools"][0]["voters"]
            return nodes.get(g.consensus_status()["pools"][0]["stats"]["leader"]) if len(voters) == 3 else None

        await until(leader)
        old = leader()
        assert "global" in old.remaining().leads
        await old.drain()
        await until(lambda: leader() not in (None, old))
        assert "global" not in old.remaining().leads
