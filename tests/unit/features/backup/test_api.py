"""What programs and the HTTP API get as `node.feature("backup")`."""

import json
from hashlib import sha256

import anyio
import pytest
from real_nodes import until

from mpreg_core import ConflictError, NoQuorumError, NotFoundError, RequestTimeoutError, UnavailableError
from mpreg_node.api.state.watch_catchup import CatchUp
from mpreg_node.crdt.copies import Copies
from mpreg_node.features.backup.feature import Backup
from mpreg_node.kernel.pool_stack import PoolStack

pytestmark = pytest.mark.anyio


async def copied(node, pool):
    return [line async for line in node.feature("backup").copy(pool)]


@pytest.mark.slow
async def test_a_copy_ends_with_the_digest_of_its_lines(node):
    async with node("g", "global", "world") as g:
        await g.state.put("k", 1)
        *lines, end = await copied(g, "global")
        assert json.loads(lines[0]).items() >= {"version": 1, "pool": "global", "node": "g", "complete": True}.items()
        digest = sha256(b"".join(line + b"\n" for line in lines)).hexdigest()
        assert json.loads(end) == {"total": 1, "sha256": digest}


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["federation", "pool"])
async def test_a_copy_has_the_keys_that_gossip_has_not_brought_yet(node, monkeypatch, scope):
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        await until(lambda: r.ready() and r._state.stacks["global"].counted() == ["g", "r"])
        monkeypatch.setattr(r._state.stacks["global"].items, "is_news", lambda item: False)
        await g.state.put("k", 1, scope=scope)
        assert r.feature("backup")._is_empty("global")
        lines = await copied(r, "global")
        assert (json.loads(lines[0])["complete"], json.loads(lines[-1])["total"]) == (True, 1)


@pytest.mark.slow
async def test_a_copy_is_not_complete_if_a_live_member_does_not_give_its_keys(node, monkeypatch):
    top = node("g", "global", "world")
    async with top as g, node("r", "regional", "us", above=top) as r, node("s", "regional", "eu", above=top):
        await until(lambda: r.ready() and len(r._state.stacks["global"].counted()) == 3)
        read_at = CatchUp._read_at

        async def fails_at_g(self, member, span, **how):
            if member == g.name:
                raise RequestTimeoutError("no answer")
            return await read_at(self, member, span, **how)

        monkeypatch.setattr(CatchUp, "_read_at", fails_at_g)
        assert json.loads((await copied(r, "global"))[0])["complete"] is False


@pytest.mark.slow
async def test_a_node_without_a_quorum_gives_a_copy_only_if_it_has_keys(node, monkeypatch):
    async with node("g", "global", "world") as g:
        monkeypatch.setattr(Backup, "read", lambda backup, pool, answer: answer(NoQuorumError("no quorum")))
        with pytest.raises(UnavailableError, match="this node has none of its keys"):
            await copied(g, "global")
        await g.state.put("k", 1)
        assert json.loads((await copied(g, "global"))[0])["complete"] is False


@pytest.mark.slow
async def test_the_members_of_a_pool_are_compared(node):
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        backup = g.feature("backup")
        await g.state.put("k", 1)
        await until(lambda: r.state.list("k")[0])
        assert await backup.others("global") == {}
        await r.state.put("only in this pool", 1, scope="region")
        assert await backup.others("global") == {}
        epoch = await backup.begin("global")
        await backup.end("global", epoch, {"taken": "then"})
        await until(lambda: not r.state.list("k")[0])
        assert await backup.others("global") == {}


@pytest.mark.slow
async def test_a_node_reads_its_keys_again_only_if_they_have_changed(node, monkeypatch):
    read, digests = [], Copies.digests
    monkeypatch.setattr(Copies, "digests", lambda copies, pool: read.append(pool) or digests(copies, pool))
    async with node("g", "global", "world") as g:
        for number in range(2):
            await g.state.put("k", number)
            for _ in range(3):
                await g.feature("backup").others("global")
            assert read == ["global"] * (number + 1)


async def test_a_voter_that_has_not_been_here_since_the_start_is_away(node, monkeypatch):
    async with node("g", "global", "world") as g:
        monkeypatch.setattr(PoolStack, "counted", lambda _: ["g", "lost"])
        assert await g.feature("backup").others("global") == {"lost": "failed"}


@pytest.mark.slow
async def test_a_member_that_knows_no_restores_is_named(node, monkeypatch):
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        monkeypatch.setattr("mpreg_node.builtin.backup.api.CONTENT", "mpreg.backup.later")
        assert await g.feature("backup").others("global") == {"r": "unable"}


@pytest.mark.slow
async def test_a_pool_that_decides_is_not_recovered(node):
    async with node("g", "global", "world") as g:
        backup = g.feature("backup")
        await g.state.put("k", 1, consistency="linearizable")
        told = await backup.losses("global")
        assert told["newest_ms"] > 0
        assert told["decides"]
        assert told["voters"] == {"g": "alive"}
        with pytest.raises(ConflictError, match="there is nothing to recover"):
            await backup.recover("global")


@pytest.mark.slow
async def test_a_pool_that_something_outside_decides_for_is_not_recovered(node, monkeypatch):
    monkeypatch.setattr(PoolStack, "trouble", lambda _: "etcd at http://10.0.0.9:2379: it does not answer")
    async with node("g", "global", "world") as g:
        backup = g.feature("backup")
        for call in (backup.losses("global"), backup.recover("global")):
            with pytest.raises(ConflictError, match="`recover` is only for pools whose members vote"):
                await call


@pytest.mark.slow
async def test_a_pool_of_others_is_not_found(node):
    async with node("g", "global", "world") as g:
        backup = g.feature("backup")
        for call in (copied(g, "local:x"), backup.begin("local:x"), backup.others("local:x"), backup.losses("local:x")):
            with pytest.raises(NotFoundError, match="this node is not in pool local:x, but in global"):
                await call


@pytest.mark.slow
async def test_a_proposal_that_a_restore_has_overtaken_is_not_called_committed(node):
    async def propose():
        with pytest.raises(UnavailableError, match="a restore has replaced"):
            await g.propose("k", 1, timeout=30)

    manual = {"consensus": {"voting": "manual"}}
    async with (top := node("g", "global", "world", **manual)) as g, node("r", "regional", "us", top, **manual) as r:
        await until(lambda: r.ready() and all(it._state.stacks["global"].counted() == ["g", "r"] for it in (g, r)))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(propose)
            await until(r.proposals)
            (proposal,), backup = r.proposals(), g.feature("backup")
            await backup.end("global", await backup.begin("global"), {})
            await r.vote(proposal.id, True)
