"""Between real nodes: names that are used once leave nothing behind, and a store that fills up says so."""

from contextlib import ExitStack

import pytest
from etcd_servers import Etcd, needs_etcd
from real_nodes import until

from mpreg_client import UnavailableError
from mpreg_core import limits
from mpreg_core.toolbox import compaction
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.state import compaction as reclaiming

pytestmark = pytest.mark.anyio


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["quorum", "raft", pytest.param("etcd", marks=needs_etcd)])
async def test_more_lock_names_than_the_store_has_keys(node, engine, monkeypatch, tmp_path):
    monkeypatch.setattr(limits, "STATE_KEYS_MAX", 200)
    monkeypatch.setattr(compaction, "TOMBSTONES_MIN", 16)
    monkeypatch.setattr(reclaiming, "ROUND_NS", 5 * NS_PER_MS)
    with ExitStack() as stack:
        consensus = {"strategy": engine}
        if engine == "etcd":
            servers = stack.enter_context(Etcd(tmp_path))
            servers.wait()
            consensus["endpoints"] = list(servers.endpoints)
        async with node("g", "global", "us", consensus=consensus) as hub:
            store, tokens = hub._core.replication.store, []
            for number in range(250):
                async with hub.lock(f"orders/{number % 249}") as held:
                    tokens.append(held.token)
                if number % 50 == 49:
                    await until(lambda: len(store) <= 20)
            assert tokens[-1] > tokens[0]
            assert hub._core.state.stacks["global"].consensus.machine.snapshot().keys <= 20
            assert hub.health().checks["storage"].status == "healthy"


async def test_a_store_warns_before_it_is_full_and_still_allows_removals_and_locks(node, monkeypatch):
    monkeypatch.setattr(limits, "STATE_BYTES_MAX", 4_000_000)
    async with node("g", "global", "us") as hub:

        def storage():
            check = hub.health().checks["storage"]
            return check.status, " ".join(check.details.get("reasons", ()))

        async def put(numbers):
            for number in numbers:
                await hub.state.put(f"k{number}", "x" * 99_000, consistency="linearizable")

        await put(range(32))
        assert storage() == ("healthy", "")
        await put([32])
        assert storage()[0] == "degraded"
        assert "the store of replicated keys is 81 % full" in storage()[1]
        await put(range(33, 40))
        with pytest.raises(UnavailableError, match="the store is full"):
            await put([40])
        assert "the store of replicated keys is full" in storage()[1]
        async with hub.lock("nightly"):
            pass
        for number in range(10):
            await hub.state.delete(f"k{number}", consistency="linearizable")
        assert storage() == ("healthy", "")
        await put([40])


@pytest.mark.slow
async def test_a_queue_warns_before_it_is_full(node):
    async with node("g", "global", "us", options={"queues": {"max_jobs": 10}}) as hub:
        for jobs, words in (
            (7, ""),
            (1, "the queue 'mail' is 80 % full: 8 of 10 jobs"),
            (2, "the queue 'mail' is full"),
        ):
            await hub.queue("mail").put(*range(jobs))
            check = hub.health().checks["storage"]
            assert check.status == ("degraded" if words else "healthy")
            assert words in " ".join(check.details.get("reasons", ()))
