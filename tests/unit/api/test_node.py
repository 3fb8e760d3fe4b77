"""`mpreg_node.Node` over real sockets, on every backend."""

import sys
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
import pytest
from real_nodes import lasting_ports

from mpreg_core import MergePolicySpec, hookimpl
from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import (
    ConflictError,
    ExistsError,
    HandlerError,
    InvalidInputError,
    NoRouteError,
    NotFoundError,
    PayloadTooLargeError,
    PluginLoadError,
    StorageError,
    TransportError,
    UnavailableError,
)
from mpreg_core.limits import REQUEST_BYTES_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.api.state.linearizable import StateCall
from mpreg_node.features.locks.leases import RENEW_NS
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.registry import Plugins
from mpreg_node.runtime import clock
from mpreg_node.runtime.callers import Callers

pytestmark = pytest.mark.anyio


on_one_backend = pytest.mark.parametrize("anyio_backend", ["asyncio"])
"""For tests of what nodes decide: the event loop has no part in it."""


async def until(condition, timeout_s=10):
    with anyio.fail_after(timeout_s):
        while not condition():
            await anyio.sleep(0.01)


async def once_known(node, service, payload, **target):
    """Ask as soon as the node has heard of the service: summaries travel up the tree within half a second."""
    with anyio.fail_after(5):
        while True:
            try:
                return await node.request(service, payload, **target)
            except NoRouteError:
                await anyio.sleep(0.02)


@asynccontextmanager
async def tree(node):
    """One node of each tier, formed: (g, r, l, c)."""
    async with AsyncExitStack() as stack:
        above, nodes = None, []
        for name, tier in (("g", "global"), ("r", "regional"), ("l", "local"), ("c", "cluster")):
            above = node(name, tier, "us", above)
            nodes.append(await stack.enter_async_context(above))
        await until(lambda: all(each.ready() for each in nodes))
        await until(lambda: all(len(each.members()) == n for each, n in zip(nodes, (2, 4, 4, 2), strict=True)))
        yield nodes


GAUGES = (
    "event_loop_lag_seconds", "outbox_bytes", "requests_pending", "messages_in_custody", "state_keys", "gossip_items",
    "records_rejected_total", "transport_connections_open", "transport_bytes_out_total",
)  # fmt: skip


@pytest.mark.slow
async def test_a_tree_of_four_tiers_does_what_the_api_says(node):
    async with tree(node) as (g, r, l, c):  # noqa: E741
        status = c.status()
        assert (status.node.id, status.node.state, status.parent_hub) == ("c", "ready", "l")
        assert status.pools[0].strategies == {
            "transport": "tcp", "gossip": "hybrid", "failure_detector": "swim", "consensus": "quorum", "routing": "hub",
        }  # fmt: skip
        assert l.status().children == ["c"]
        assert [view.since for view in g.members()] == [view.since for view in g.members()], "a read moves nothing"
        assert g.health().status == "healthy"
        assert {f"mpreg_{gauge}" for gauge in GAUGES} <= {name for name, _ in g.counters()}

        async def double(request):
            return {"twice": request.payload * 2, "for": request.caller}

        await c.serve("double", double)
        await until(lambda: any("double" in each.services for each in l.clusters()))
        reply = await once_known(g, "double", 21)
        assert (reply.payload, reply.served_by, reply.path) == ({"twice": 42, "for": "g"}, "c", ("g", "r", "l", "c"))
        assert (await g.discover("double"))[0].cluster == "c"
        await g.serve("top", double)
        with anyio.fail_after(10):  # nobody near knows it, so the hubs above are asked
            while [each.node for each in await c.discover("top")] != ["g"]:
                await anyio.sleep(0.05)
        assert (await c.discover("nowhere"), await g.discover("nowhere")) == ([], [])

        written = await c.state.put("limits/max", {"n": 1}, scope="federation")
        await until(lambda: len(g.state.list("limits/", scope="federation")[0]) == 1)
        assert (await g.state.get("limits/max", scope="federation")).value == {"n": 1}
        with pytest.raises(ConflictError):
            await c.state.put("limits/max", 2, scope="federation", if_version="old")
        await c.state.put("limits/max", 3, scope="federation", if_version=written.version)

        await until(lambda: r.consensus_status()["pools"][-1]["voters"] == ["g", "r"])
        assert g.health().checks["consensus_manager"].details["global"] == {"needed": 2, "reachable": 2}
        decision = await r.propose("max_load", 0.8, scope="federation")
        assert (decision.status, decision.needed, decision.voters, decision.threshold) == ("committed", 2, 2, 0.6)
        assert decision.votes == {"g": True, "r": True}
        assert (decision.key, decision.value, decision.proposer) == ("max_load", 0.8, "r")
        assert decision in r.proposals()
        far = await c.propose("max_load", 0.9, scope="federation")
        assert far.status == "committed"
        await until(lambda: [entry.value for entry in c.state.list("max_load")[0]] == [0.9])
        entry = await c.state.put("lock", "mine", scope="federation", consistency="linearizable")
        assert (await c.state.get("lock", scope="federation", consistency="linearizable")).value == "mine"
        with pytest.raises(ConflictError) as refused:
            await c.state.put("lock", "x", scope="federation", consistency="linearizable", if_version="other")
        assert refused.value.definite, "whoever decides above refused it before anything was done"
        again = await c.state.put(
            "lock", "next", scope="federation", consistency="linearizable", if_version=entry.version
        )
        assert again.value == "next"

        async with g.subscribe("orders.*") as messages:
            async with g.subscribe("#"):  # the node gets all, and this subscriber only what it asked for
                await c.publish("other", 1, at_least_once=True)
                await c.publish("orders.eu", {"id": 7}, at_least_once=True)
            with anyio.fail_after(5):
                message = await anext(messages)
        assert (message.topic, message.payload, message.origin) == ("orders.eu", {"id": 7}, "c")
        spread = await r.gossip_test()
        assert (spread["reached"], spread["of"]) == (2, 2)
        assert g.route("c").next_hop == "r"


@pytest.mark.slow
@on_one_backend
async def test_a_cluster_node_discovers_what_is_registered_with_its_hub_beside_what_it_knows_itself(node):
    async def handler(request):
        return None

    async with tree(node) as (g, _, local, c):
        await c.serve("pay", handler)
        await local.register(Cluster(id="shop", services=("pay",), endpoints=("http://127.0.0.1:9/",)))
        await until(lambda: any("pay" in each.services for each in local.clusters() if each.id == "c"))
        with anyio.fail_after(10):
            while {each.cluster for each in await c.discover("pay")} != {"c", "shop"}:
                await anyio.sleep(0.05)
            while {each.cluster for each in await g.discover("pay")} != {"c", "shop"}:
                await anyio.sleep(0.05)


@pytest.mark.slow
async def test_a_hub_refuses_a_cluster_if_a_plugin_is_missing_that_speaks_to_it(node):
    async with tree(node) as (_, _, local, c):
        known = "command, grpc, grpcs, http, https, mpreg-openai, mpreg-openais, tcp"
        with pytest.raises(InvalidInputError, match=rf"can call ftp://a/ \(known: {known}\)"):
            await c.register(Cluster(id="shop", services=("pay",), check="ftp://a/"))
        local._driver.handlers.callers = Callers([])
        for how in ({"endpoints": ("https://127.0.0.1:9/",)}, {"check": "http://127.0.0.1:9/"}):
            with pytest.raises(InvalidInputError, match="install the plugin mpreg-applications there"):
                await c.register(Cluster(id="shop", services=("pay",), **how))
        with pytest.raises(InvalidInputError, match="endpoints: expected http://host:port/path"):
            await c.register(Cluster(id="shop", services=("pay",), endpoints=("ftp://a/",)))
        await c.register(Cluster(id="shop", services=("pay",)))


@pytest.mark.slow
async def test_health_names_a_member_that_speaks_another_protocol_until_it_leaves(node, monkeypatch):
    monkeypatch.setattr("mpreg_node.features.probes.strategies.FOLLOWS_NS", 0)
    async with (top := node("g", "global", "us")) as g:
        async with node("r", "regional", "us", top, membership={"strategy": "phi"}) as r:
            await until(r.ready)
            await until(lambda: g.health().checks["membership_protocol"].status == "degraded")
            (reason,) = g.health().checks["membership_protocol"].details["reasons"]
            assert reason.startswith("global: r runs phi/1-1, this node swim/1-1: this node cannot detect its failure")
        await until(lambda: g.health().checks["membership_protocol"].status == "healthy")


@pytest.mark.slow
async def test_a_compare_and_set_is_not_refused_because_the_holder_renewed(node, monkeypatch):
    """A renewal takes a place among the key's decisions; for users it changes nothing."""
    async with tree(node) as (g, _, _, _):
        first = await g.state.put("lock", 1, consistency="linearizable", ephemeral=True)
        decide, decisions, tries = g.commands.decide, g._driver.core.decisions, []

        async def overtaken_once(*arguments, **how):
            with monkeypatch.context() as patch:
                if not tries:
                    patch.setattr(decisions, "newest", lambda key: 0)
                tries.append(await decide(*arguments, **how))
            return tries[-1]

        monkeypatch.setattr(g.commands, "decide", overtaken_once)
        await g.keys.decided.act(StateCall("renew", "lock", "federation", 3.0, index=first.index))
        assert [made.key for made in g.proposals()] == ["lock"], "a renewal is not listed"
        second = await g.state.put("lock", 2, if_version=first.version, consistency="linearizable")
        assert (second.value, [made.overtaken for made in tries]) == (2, [True, False])
        with pytest.raises(ConflictError, match="another write came first: read the key again") as lost:
            await g.state.put("lock", 3, consistency="linearizable", if_version=first.version)
        assert not lost.value.retryable
        with pytest.raises(ConflictError, match="the lease has ended"):
            await g.keys.decided.act(StateCall("renew", "lock", "federation", 3.0, index=first.index))


@on_one_backend
async def test_a_proposal_that_its_engine_does_not_list_any_more_is_answered_all_the_same(node, monkeypatch):
    async with node("g", "global", "us") as g:
        monkeypatch.setattr(g._core.decisions, "views", lambda stack: [])
        made = await g.propose("k", 1)
        assert (made.key, made.value, made.status, made.pool) == ("k", 1, "committed", "global")
        assert made.votes == {"g": True}
        assert made.created <= made.decided
        with pytest.raises(NotFoundError, match=r"no proposal .* is known in this node's pools: global"):
            await g.vote(made.id, True)


@pytest.mark.slow
async def test_of_all_nodes_one_creates_a_key_and_the_others_hear_that_it_exists(node):
    async with tree(node) as nodes:
        results = {}

        async def create(name, each):
            try:
                results[name] = await each.state.put("leader", name, if_absent=True, ttl=60, ephemeral=True)
            except ExistsError as error:
                results[name] = error

        async with anyio.create_task_group() as tasks:
            for name, each in zip("grlc", nodes, strict=True):
                tasks.start_soon(create, name, each)
        (won,) = (name for name, result in results.items() if not isinstance(result, ExistsError))
        entry = results.pop(won)
        assert (entry.value, entry.holder, entry.pool, entry.policy) == (won, won, "global", "consensus")
        assert {(error.code, error.retryable, error.definite) for error in results.values()} == {("exists", True, True)}
        c = nodes[3]
        await c.keys.decided.act(StateCall("renew", "leader", "federation", 3.0, index=entry.index))
        assert (await c.state.get("leader", consistency="linearizable")).version == entry.version
        await c.state.delete("leader", if_version=entry.version, consistency="linearizable")
        assert (await c.state.put("leader", "next", if_absent=True)).index > entry.index


@pytest.mark.slow
async def test_of_all_who_write_over_a_version_one_succeeds(node):
    async with tree(node) as nodes:
        await nodes[3].state.put("n", 0)
        for _ in range(3):
            await until(lambda: all(each.state.list("n")[0] for each in nodes))
            now, conflicts = await nodes[3].state.get("n"), []

            async def add(each, now=now, conflicts=conflicts):
                try:
                    await each.state.put("n", now.value + 1, if_version=now.version)
                except ConflictError as error:
                    conflicts.append(error)

            async with anyio.create_task_group() as tasks:
                for each in nodes:
                    tasks.start_soon(add, each)
            assert len(conflicts) == 3
        last = await nodes[0].state.get("n", consistency="linearizable")
        assert (last.value, last.policy) == (3, "consensus")
        with pytest.raises(ConflictError, match="the key is linearizable"):
            await nodes[0].state.put("n", 0, consistency="eventual")


@pytest.mark.slow
@on_one_backend
async def test_a_version_that_only_the_asking_node_has_heard_of_counts(node):
    async with tree(node) as (_, _, _, c):
        first = await c.state.put("new", 1)
        second = await c.state.put("new", 2, if_version=first.version)
        await c.state.delete("new", if_version=second.version)
        other = await c.state.put("other", 1)
        await c.state.delete("other", if_version=other.version)


@pytest.mark.slow
@on_one_backend
async def test_a_key_that_merges_all_writes_takes_no_condition(node):
    async with node("g", "global", "us") as g:
        entry = await g.state.put("hits", 1, policy="counter")
        with pytest.raises(InvalidInputError, match="the key is eventual, so a write can have no condition"):
            await g.state.put("hits", 2, if_version=entry.version)
        with pytest.raises(ExistsError):
            await g.state.put("hits", 2, if_absent=True)
        assert (await g.state.put("hits", 1)).value == 2


@pytest.mark.slow
@on_one_backend
async def test_who_lost_a_lock_cannot_delete_it_without_its_version(node):
    """`finally: await state.delete(lock)` also runs if the lease was over and another node took the lock."""
    async with tree(node) as (g, _, _, c):
        for holder, late in ((g, c), (c, g)):
            taken = await holder.state.put("lock", 1, if_absent=True, ttl=60)
            with pytest.raises(ConflictError, match=f"node {holder.status().node.id} holds the lease") as refused:
                await late.state.delete("lock", consistency="linearizable")
            assert f"if_version {taken.version}" in str(refused.value)
            await holder.state.delete("lock", consistency="linearizable")
            taken = await holder.state.put("lock", 2, if_absent=True, ttl=60)
            await late.state.delete("lock", if_version=taken.version, consistency="linearizable")
            with pytest.raises(NotFoundError):
                await holder.state.delete("lock", consistency="linearizable")


@pytest.mark.slow
async def test_a_key_whose_pool_is_out_of_reach_says_so_and_so_does_a_key_that_is_not_here(node):
    async with node("l", "local", "us", federation={"seeds": ["127.0.0.1:1"]}) as lost, node("g", "global", "us") as g:
        written = await lost.state.put("k", 1, scope="region", consistency="eventual")
        assert written.note.startswith("regional:us is unreachable: ")
        assert await lost.state.get("k", scope="region") == written
        with pytest.raises(NotFoundError, match="; regional:us is unreachable: "):
            await lost.state.get("other", scope="region", consistency="eventual")
        assert (await lost.state.put("k", 1, scope="pool")).note == ""
        assert (await g.state.put("k", 1)).note == ""


@pytest.mark.slow
@on_one_backend
async def test_only_an_ephemeral_key_is_renewed(node):
    async with node("g", "global", "us") as g:
        await g.state.put("for a time", 1, if_absent=True, ttl=60)
        await g.state.put("for a life", 1, if_absent=True, ephemeral=True)
        assert [entry.key for entry in g._core.plugin_features["locks"].leases.mine()] == ["for a life"]


@pytest.mark.slow
async def test_a_node_without_a_hub_says_at_once_that_no_cluster_can_register(node):
    async with node("c", "cluster", "us", federation={"seeds": ["127.0.0.1:1"]}) as lost:
        with pytest.raises(UnavailableError, match="this node has no hub that an instance could register with: "):
            await lost.register(Cluster(id="shop", services=("pay",)))


@pytest.mark.slow
@pytest.mark.parametrize("leaves_first", [False, True], ids=["by stopping", "by its program"])
async def test_a_node_that_leaves_gives_its_locks_back_and_no_other_ones(leaves_first, node):
    async with (top := node("g", "global", "us")) as g, (middle := node("r", "regional", "us", top)) as r:
        await until(r.ready)
        below = node("l", "local", "us", middle)
        async with below as leaving:  # the pool that decides does not know this node
            await until(leaving.ready)
            await leaving.state.put("lock", "l", if_absent=True, ephemeral=True)
            lost = await leaving.state.put("lost", "l", if_absent=True, ephemeral=True)
            await g.state.put("lost", "g", if_version=lost.version, consistency="linearizable")
            if leaves_first:
                await below.leave()
                assert (await g.state.put("lock", "g", if_absent=True)).value == "g"
        if not leaves_first:
            assert (await g.state.put("lock", "g", if_absent=True)).value == "g"
        assert (await g.state.get("lost", consistency="linearizable")).value == "g"


@pytest.mark.usefixtures("virtual_clock")
async def test_a_node_does_not_wait_long_for_a_pool_that_cannot_take_its_locks_back(node, monkeypatch):
    async with node("g", "global", "us") as g:
        await g.state.put("lock", 1, if_absent=True, ephemeral=True)
        monkeypatch.setattr(g.commands, "decide", lambda *args, **how: anyio.sleep_forever())
        monkeypatch.setattr("mpreg_node.builtin.locks.api.GIVE_BACK_S", 0.01)
        with anyio.fail_after(5):
            await g.keys.give_back()


@pytest.mark.slow
async def test_a_condition_that_means_nothing_is_refused_with_what_to_use(node):
    async with node("g", "global", "us") as g:
        for how, message in (
            ({"if_version": ""}, "to create a key if there is none: if_absent"),
            ({"if_version": "", "consistency": "linearizable"}, "to create a key if there is none: if_absent"),
            ({"if_version": "0", "if_absent": True}, "expected if_version or if_absent, got both"),
            (
                {"policy": "set", "if_absent": True},
                "a write with a condition needs the policy consensus, got set",
            ),
            ({"scope": "region"}, "the global hub g is in no region's pool"),
            ({"scope": "region", "if_absent": True}, "the global hub g is in no region's pool"),
        ):
            with pytest.raises(InvalidInputError, match=message):
                await g.state.put("k", 1, **how)
        with pytest.raises(InvalidInputError, match="the global hub g is in no region's pool"):
            await g.propose("k", 1, scope="region")
        assert g.state.list("") == ([], g.state.list("")[1])


@pytest.mark.slow
@on_one_backend
async def test_what_a_pool_above_decided_is_among_the_proposals_of_the_node_that_asked(node):
    async with tree(node) as (_, _, _, c):
        made = await c.propose("max_load", 0.9)
        assert (made.status, made.pool) == ("committed", "global")
        assert made in c.proposals()


@pytest.mark.slow
async def test_a_program_that_asks_again_at_once_leaves_others_their_turn(node):
    async with node("g", "global", "us") as api:
        with anyio.move_on_after(0.01):
            for _ in range(10_000):
                with suppress(NoRouteError):
                    await api.request("nothing", 1)
            pytest.fail("it was never interrupted")


@pytest.mark.slow
async def test_errors_come_out_as_what_they_are(node):
    async with tree(node) as (g, _, l, c):  # noqa: E741

        async def broken(request):
            raise ValueError("no")

        await c.serve("broken", broken)
        await until(lambda: any("broken" in each.services for each in l.clusters()))
        with pytest.raises(HandlerError, match="ValueError: no") as caught:
            await l.request("broken", 1)
        assert (caught.value.where, caught.value.definite, caught.value.retryable) == ("c", False, False)
        with pytest.raises(NoRouteError):
            await g.request("nothing", 1)
        with pytest.raises(NotFoundError):
            await c.state.get("absent", scope="federation")
        with pytest.raises(PayloadTooLargeError):
            await c.request("mpreg.echo", "x" * REQUEST_BYTES_MAX)
        with pytest.raises(InvalidInputError):
            await c.request("mpreg.echo", 1, timeout=-1)
        with pytest.raises(InvalidInputError):
            await c.serve("mpreg.mine", broken)
        with pytest.raises(NotFoundError):
            await c.vote("no-such-proposal", True)
        registered = await c.register(Cluster(id="b", services=("billing",), endpoints=("http://127.0.0.1:9/",)))
        assert registered.hub == "l"
        assert [each.id for each in l.clusters()] == ["b", "c"]
        await c.deregister("b")
        with pytest.raises(NotFoundError):
            await c.deregister("b")
        with pytest.raises(NotFoundError, match="there is no instance 'b'"):
            await g.deregister("b")


@pytest.mark.slow
async def test_a_killed_hub_is_failed_and_a_leaving_node_left(node):
    async with AsyncExitStack() as stack:
        g = node("g", "global", "us")
        above = await stack.enter_async_context(g)
        async with node("r1", "regional", "us", g) as first:
            await until(lambda: first.ready() and len(above.members()) == 2)
        await until(lambda: {v.member.id: v.member.status for v in above.members()}["r1"] == "left")
        dying = node("r2", "regional", "eu", g)
        async with anyio.create_task_group() as tasks:

            async def live():
                async with dying as second:
                    await until(second.ready)
                    await anyio.sleep_forever()

            tasks.start_soon(live)
            await until(lambda: any(view.member.id == "r2" for view in above.members()))
            tasks.cancel_scope.cancel()
        await until(lambda: {v.member.id: v.member.status for v in above.members()}["r2"] == "failed")


@pytest.mark.slow
async def test_a_node_that_cannot_read_its_data_directory_does_not_keep_it(node, monkeypatch):
    def refuse(log):
        raise PermissionError(13, "Permission denied")

    async with node("g", "global", "us", durable=True):
        pass
    failed = node("g", "global", "us", durable=True)
    with monkeypatch.context() as patched:
        patched.setattr("mpreg_node.storage.wal.WriteAheadLog.open", refuse)
        with pytest.raises(StorageError):
            await failed.__aenter__()
    async with node("g", "global", "us", durable=True) as again:
        assert again.name == "g"


@pytest.mark.slow
async def test_a_node_with_a_data_directory_comes_back_with_what_it_decided(node):
    async with node("g", "global", "us", durable=True) as first:
        assert (await first.propose("k", 7, scope="federation")).status == "committed"
        before = first.status().node.incarnation
        with pytest.raises(StorageError, match="another running node uses this data directory"):
            async with node("g", "global", "us", durable=True):
                pass
    async with node("g", "global", "us", durable=True) as again:
        assert again.status().node.incarnation > before
        assert (await again.state.get("k", scope="federation", consistency="linearizable")).value == 7


@pytest.mark.slow
async def test_a_port_in_use_is_an_error_that_names_it(node):
    g = node("g", "global", "us")
    async with g:
        taken = g.endpoints["gossip"].port
        with pytest.raises(TransportError, match=str(taken)):
            async with node("h", "global", "us", network={"gossip_port": taken}):
                pass


@pytest.mark.slow
async def test_a_strategy_whose_machine_cannot_be_imported_is_named(node, monkeypatch):
    monkeypatch.setitem(sys.modules, "mpreg_detector_phi.machine", None)
    with pytest.raises(PluginLoadError, match=r"plugin phi \(mpreg-detector-phi .*machine"):
        async with node("g", "global", "us", specs=("phi",)):
            pass


async def test_a_strategy_that_raises_when_it_is_created_is_named_with_the_line(node, monkeypatch):
    def broken(context, options):
        raise KeyError("boom")

    monkeypatch.setattr("mpreg_detector_phi.machine.Phi", broken)
    named = r"plugin phi \(mpreg-detector-phi .*: KeyError: 'boom' \(api/test_node.py:\d+\)"
    with pytest.raises(PluginLoadError, match=named):
        async with node("g", "global", "us", specs=("phi",)):
            pass


@pytest.mark.slow
async def test_an_error_of_the_body_comes_out_unwrapped_and_everything_is_closed(node):
    g = node("g", "global", "us", network=lasting_ports())
    with pytest.raises(ZeroDivisionError):
        async with g:
            raise ZeroDivisionError
    port = g.endpoints["gossip"].port
    async with node("g", "global", "us", network={"gossip_port": port}) as again:
        assert again.ready()


@pytest.mark.slow
async def test_a_drained_node_is_passed_over_until_it_resumes(node):
    async with tree(node) as (g, _, l, c):  # noqa: E741
        await c.drain()
        assert (c.health().status, c.ready()) == ("draining", False)
        await until(lambda: any(v.member.draining for v in l.members() if v.member.id == "c"))
        await c.resume()
        assert c.ready()
        assert (await once_known(g, "mpreg.echo", 1, target="c")).payload == 1


@pytest.mark.slow
async def test_a_policy_of_a_plugin_merges_the_keys_of_a_node(node, plugins):
    spec = MergePolicySpec(name="high", summary="The higher number.", merge=max, samples=(1, 2, 3))
    module = SimpleNamespace(mpreg_merge_policies=hookimpl(lambda: [spec], specname="mpreg_merge_policies"))
    made = node("g", "global", "us")
    made._plugins = Plugins([*plugins.loaded, *load_plugins(entry_points=[], extra=[("high", module)]).loaded])
    async with made as api:
        await api.state.put("level", 7, policy="custom:high")
        entry = await api.state.put("level", 5)
    assert (entry.value, entry.policy) == (7, "custom:high")


@pytest.mark.slow
@on_one_backend
@pytest.mark.usefixtures("virtual_clock")
async def test_the_last_of_two_thousand_services_is_discovered_at_the_top_and_at_a_leaf(node):
    async with tree(node) as (g, _, local, c):
        for number in range(60):
            services = tuple(f"service-{number}-{each}".ljust(63, "-") for each in range(32))
            cluster = Cluster(id=f"shop-{number}", services=services, endpoints=("http://127.0.0.1:9/",))
            await local.register(cluster)
        last = "service-59-31".ljust(63, "-")
        with anyio.fail_after(10):
            while not (found := await g.discover(last)):
                await anyio.sleep(0.05)
        assert found[0].hub == "l"
        assert (await c.discover(last))[0].hub == "l"
        assert await g.discover("nothing") == []


@pytest.mark.slow
@on_one_backend
async def test_a_lock_is_renewed_in_time_also_if_its_answer_came_late(node, monkeypatch):
    async with node("g", "global", "us") as g:
        act = g.keys.decided.act

        async def act_slowly(call):
            entry = await act(call)
            await anyio.sleep(1)
            return entry

        monkeypatch.setattr(g.keys.decided, "act", act_slowly)
        asked_ns = clock.now_ns()
        await g.state.put("lock", 1, if_absent=True, ephemeral=True)
        (mine,) = g._core.plugin_features["locks"].leases._mine.values()
        assert mine.renew_ns - asked_ns - RENEW_NS < 0.5 * NS_PER_S


@pytest.mark.slow
async def test_a_shutdown_that_the_owner_ignores_can_be_resumed(node):
    async with node("g", "global", "us") as g:
        await g.shutdown()
        await g.resume()
        assert g.status().node.state == "ready"


@pytest.mark.slow
async def test_the_drain_at_the_end_of_the_context_is_not_resumed(node, monkeypatch):
    async def finish(*_):
        await g.drain()
        await g.resume()
        states.append(g.status().node.state)

    states = []
    monkeypatch.setattr("mpreg_node.api.node.finish", finish)
    async with node("g", "global", "us") as g:
        pass
    await g.resume()  # as in the `finally` of a task that outlives the node
    assert states == ["draining"]
