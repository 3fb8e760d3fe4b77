"""What a node answers if it cannot do what it was asked for: why, and whether it may have happened all the same."""

import threading
from functools import partial
from types import SimpleNamespace

import anyio
import pytest
from real_nodes import until

from mpreg_core.api.clusters import Cluster
from mpreg_core.contracts.events import Decided
from mpreg_core.errors import (
    ConflictError,
    InvalidInputError,
    NoQuorumError,
    NotFoundError,
    RequestTimeoutError,
    UnavailableError,
)
from mpreg_node.api.state import linearizable as deciding
from mpreg_node.features.state.decisions import DecisionMade
from mpreg_node.runtime import clock

pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"])]


def made(status, *, applied=False, **votes):
    return DecisionMade(Decided("p", "k", b"", "g", status, votes), applied)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("end", "error", "definite", "says"),
    [
        (made("timeout"), NoQuorumError, False, "timed out without a quorum: the outcome of the write is unknown"),
        (made("rejected", g=True, r=False), ConflictError, True, "the voters rejected the write"),
        (made("rejected", g=True), UnavailableError, True, "the consensus engine has too many pending proposals"),
        (made("committed", applied=True), UnavailableError, False, "a concurrent write removed the key"),
    ],
    ids=["no quorum", "a voter said no", "no room", "removed"],
)
async def test_a_linearizable_write_that_did_not_come_to_its_end(node, monkeypatch, end, error, definite, says):
    async def decide(*what, **how):
        return end

    async with node("g", "global", "us") as g:
        monkeypatch.setattr(g.commands, "decide", decide)
        with pytest.raises(error, match=says) as caught:
            await g.state.put("k", 1, consistency="linearizable")
        assert caught.value.definite is definite


@pytest.mark.slow
async def test_a_write_that_others_overtake_again_and_again_has_its_time_once(node, monkeypatch):
    time, left_s = SimpleNamespace(now_s=0.0), []

    async def overtaken(key, value, scope, timeout_s, **how):
        left_s.append(timeout_s)
        time.now_s += 2
        return (
            made("timeout") if len(left_s) == 3 else DecisionMade(Decided("p", key, b"", "g", "rejected", {}, 1), False)
        )

    async with node("g", "global", "us") as g:
        with monkeypatch.context() as patch:
            patch.setattr(deciding, "clock", SimpleNamespace(now_ns=lambda: round(1e9 * time.now_s)))
            patch.setattr(g.commands, "decide", overtaken)
            with pytest.raises(NoQuorumError):
                await g.state.put("k", 1, if_absent=True, timeout=5.0)
    assert left_s == [5.0, 3.0, 1.0]


@pytest.mark.slow
async def test_a_lock_that_cannot_be_given_back_is_told_of_and_keeps_no_node_from_leaving(node, monkeypatch, caplog):
    async def act(call):
        raise NoQuorumError("too few voters")

    caplog.set_level("INFO", "mpreg.node")
    async with node("g", "global", "us") as g:
        await g.state.put("lock", 1, if_absent=True, ephemeral=True)
        monkeypatch.setattr(g.keys.decided, "act", act)
    assert "the key lock was not released: too few voters" in caplog.messages


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_disk_that_takes_no_writes_refuses_and_one_that_is_slow_may_have_written(node, monkeypatch):
    async with node("g", "global", "us", durable=True) as g:
        goes_on = threading.Event()
        monkeypatch.setattr(g._driver.journal, "_write", lambda journal, records: goes_on.wait(20))
        with pytest.raises(UnavailableError, match="the write was not synced to disk in time") as late:
            await g.state.put("k", 1, timeout=0.01, consistency="eventual")
        goes_on.set()
        assert not late.value.definite
        assert (await g.state.get("k")).value == 1
        monkeypatch.setattr(g._driver.journal, "failure_of", lambda journal: f"no space for {journal}")
        with pytest.raises(UnavailableError, match="the disk is not writable: no space for state") as refused:
            await g.state.put("k", 2)
        assert refused.value.definite
        assert (await g.state.get("k")).value == 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("service", "call", "says"),
    [
        (
            "mpreg.state",
            {"verb": "steal", "key": "k", "scope": "pool", "timeout": 1},
            "put, take, get, delete or renew, got 'steal'",
        ),
        ("mpreg.clusters", {"verb": "take"}, "admit or deregister, got 'take'"),
        (
            "mpreg.clusters",
            {"verb": "register"},
            "admit or deregister, got 'register'",
        ),
        ("mpreg.discover", {}, "mpreg.discover: Object missing required field `service`"),
    ],
)
async def test_a_call_that_no_node_makes(node, service, call, says):
    async with node("l", "local", "us") as hub:
        with pytest.raises(InvalidInputError, match=says):
            await hub.request(service, call)


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_without_a_quorum_only_what_is_here_can_be_read_and_each_call_ends_in_its_time(node, monkeypatch):
    above = node("g", "global", "us")
    async with above as g, node("r", "regional", "us", above) as r:
        await until(lambda: len(g.consensus_status()["pools"][0]["voters"]) == 2)
        await g.state.put("k", 1, consistency="linearizable")
        with monkeypatch.context() as deaf, anyio.fail_after(5):
            deaf.setattr(r._driver.core, "on_frames", lambda *what: [])
            for act in (g.state.get, partial(g.state.put, value=2)):
                with pytest.raises(NoQuorumError):
                    await act("k", consistency="linearizable", timeout=0.2)
            with pytest.raises(NoQuorumError, match="no quorum of 2 voters in time") as open_:
                await g.propose("k", 2, timeout=0.2)
            assert (open_.value.decision.status, open_.value.definite) == ("timeout", False)
            asked = {"key": "k", "value": 2, "scope": "federation", "timeout": 0.2}
            assert (await g.request("mpreg.propose", asked)).payload["status"] == "timeout"
            assert (await g.state.get("k", consistency="eventual")).value == 1


@pytest.mark.slow
async def test_a_key_that_is_not_there_cannot_be_removed(node):
    async with node("g", "global", "us") as g:
        with pytest.raises(NotFoundError):
            await g.state.delete("k", if_version="x", consistency="linearizable")


async def test_nobody_gets_more_than_a_hundred_clusters_at_once(node):
    async with node("l", "local", "us") as hub:
        for number in range(101):
            hub._driver.core.registrations.register(
                Cluster(id=f"shop-{number}", services=("pay",), check="tcp://127.0.0.1:9")
            )
        assert len((await hub.request("mpreg.discover", {"service": "pay", "limit": 1_000})).payload) == 100
        assert len((await hub.request("mpreg.discover", {"service": "pay", "limit": 3})).payload) == 3


@pytest.mark.slow
async def test_a_node_that_has_left_takes_nothing_more(node):
    async with node("g", "global", "us") as g:
        g._driver.carry_out(g._driver.core.leave(clock.now_ns()))
        for act in (g.state.put("k", 1), g.publish("t", 1), g.request("mpreg.echo", 1)):
            with pytest.raises(UnavailableError, match="the node is stopping"), anyio.fail_after(5):
                await act
        assert g.state.list("k")[0] == []


@pytest.mark.slow_except_first
@pytest.mark.parametrize("is_removed", [True, False])
async def test_a_lock_is_given_back_also_if_the_keeper_of_its_line_does_not_answer(node, monkeypatch, is_removed):
    above = node("g", "global", "us")
    async with above as g, node("r", "regional", "us", above) as r:
        await until(lambda: len(r.consensus_status()["pools"][-1]["voters"]) == 2)
        taken = await g.state.take("lock", "mine", ttl=60, wait=5)
        await until(lambda: r.state.list("lock")[0])

        async def ask(keeper, *arguments, **how):
            assert keeper == "g"
            if is_removed:
                await g.state.delete("lock", if_version=taken.version)
            raise RequestTimeoutError("no answer")

        monkeypatch.setattr(r.commands, "ask", ask)
        await r.state.delete("lock", if_version=taken.version)
        await until(lambda: g.state.list("lock")[0] == r.state.list("lock")[0] == [])
