"""A running node keeps its latest minutes, and they can be run again."""

import os
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

import anyio
import msgspec
import pytest
from msgspec import structs
from real_nodes import until

from mpreg_core import ForbiddenError, InvalidInputError, NoRouteError, NotFoundError, StateEntry
from mpreg_recorder import input_log, ring, snapshots
from mpreg_recorder.proxy import unwrap
from mpreg_recorder.recording import BadRecordingError, read
from mpreg_recorder.replay import Replay

pytestmark = pytest.mark.anyio

ENDED = "the recorder raised, and this node runs without it"


async def recorded(node):
    """Its recording as the file has it."""
    return [line async for line in node.feature("recorder").recording()]


async def echo(request):
    return request.payload


@pytest.mark.slow
async def test_a_recording_of_a_running_node_replays_exactly(node):
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        await r.serve("echo", echo)
        for number in range(100):
            await g.request("echo", number, target="r")
        await g.state.put("k", 1)
        await g.state.put("decided", 1, consistency="linearizable")
        with pytest.raises(NotFoundError):
            await g.state.get("missing")
        for each in (g, r):
            recording = read(await recorded(each))
            replay = Replay(recording.frozen)
            replay.run(recording.segments)
            assert (replay.differs_ns, len(recording.segments) > 1) == (None, True)
            entry: StateEntry = replay.core.replication.get("k", "federation")
            assert (entry.value, replay.core.state.id) == (1, each.status().node.id)


@pytest.mark.slow
@pytest.mark.parametrize("seals", [None, SimpleNamespace(screen=lambda plane, datagrams: datagrams)])
async def test_what_the_driver_says_after_a_crowd_of_datagrams_is_recorded(node, monkeypatch, seals):
    async with node("g", "global", "world") as g:
        with monkeypatch.context() as certificates:
            certificates.setattr(g._driver, "seals", seals)
            assert len(g._driver.screen("membership", [(b"1", "x")])) == 1
        g._driver.core.state.lag_ns = 123
        recording = read(await recorded(g))
    replay = Replay(recording.frozen)
    replay.run(recording.segments)
    assert (replay.core.state.lag_ns, replay.differs_ns) == (123, None)


@pytest.mark.slow
async def test_a_node_that_records_nothing_says_so(node):
    async with node("g", "global", "world", recorder={"minutes": 0}) as g:
        with pytest.raises(NotFoundError, match=r"`recorder.minutes` is 0"):
            await recorded(g)


@pytest.mark.slow
async def test_a_worker_that_gave_up_and_other_options_are_in_a_recording(node):
    async with (top := node("g", "global", "world")) as g:
        jobs = g.queue("jobs")
        await until(lambda: len(g.consensus_status()["pools"][0]["voters"]) == 1)
        with anyio.move_on_after(0.1):
            async for _ in jobs.work():
                pass
        await jobs.put("a")
        top.change(structs.replace(top._config, gossip=structs.replace(top._config.gossip, options={"fanout": 7})))
        async for job in jobs.work():
            await job.ack()
            break
        recording = read(await recorded(g))
        replay = Replay(recording.frozen)
        replay.run(recording.segments)
        (stack,) = replay.core.state.lowest_first()
        assert (replay.differs_ns, stack.gossip.machine._options.fanout) == (None, 7)


@pytest.mark.slow
async def test_what_a_restore_does_to_the_queues_of_a_pool_is_in_a_recording(node):
    async with node("g", "global", "world") as g:
        await until(lambda: len(g.consensus_status()["pools"][0]["voters"]) == 1)
        await g.queue("mail").put("a")
        queues = g.feature("queues")
        memory, parts = await queues.copy("global")
        copied = [job for part in parts for job in part]
        async for job in g.queue("mail").work():
            await job.ack()
            break
        await queues.put_back("global", memory, msgspec.to_builtins(copied))
        recording = read(await recorded(g))
    replay = Replay(recording.frozen)
    replay.run(recording.segments)
    assert (len(copied), replay.differs_ns) == (1, None)


async def test_a_node_gives_its_recording_only_to_a_node_that_wants_it(node):
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        recording = read([line async for line in g.feature("recorder").recording_of("r")])
        assert (recording.head.node, len(recording.segments) > 0) == ("r", True)
        for service, asked in (("begin", "a guess"), ("read", ["a guess", 0])):
            with pytest.raises(ForbiddenError):
                await g.request(f"mpreg.recorder.{service}", asked, target="r")
        with pytest.raises(ForbiddenError, match="only to hubs of its own tier or above"):
            async for _ in r.feature("recorder").recording_of("g"):
                pass


@pytest.mark.slow
async def test_a_node_that_nobody_knows_has_no_recording_and_one_that_is_gone_cannot_be_reached(node):
    async with (top := node("g", "global", "world")) as g:
        async with node("r", "regional", "us", above=top) as r:
            await until(r.ready)
        await until(lambda: [each.member.id for each in g.members() if each.member.status == "alive"] == ["g"])
        with pytest.raises(NotFoundError, match="knows no live node 'typo'"):
            await anext(g.feature("recorder").recording_of("typo"))
        with pytest.raises(NoRouteError):
            await anext(g.feature("recorder").recording_of("r"))


@pytest.mark.slow
async def test_collected_recordings_do_not_push_out_what_the_nodes_heard(node):
    async with (
        (top := node("g", "global", "world")) as asking,
        (below := node("r", "regional", "us", above=top)) as between,
        node("l", "local", "us", above=below) as asked,
    ):
        await until(asked.ready)
        await asked.serve("echo", echo)
        await until(partial(is_known, asking, "l"))
        for _ in range(2):
            assert (await asking.request("echo", os.urandom(500_000), target="l")).path == ("g", "r", "l")
        nodes = (asking, between, asked)
        before = [kept_bytes(each) for each in nodes]
        for _ in range(3):
            collected = [len(line) async for line in asking.feature("recorder").recording_of("l")]
            assert sum(collected) > 1_000_000
        added = [kept_bytes(each) - bytes_before for each, bytes_before in zip(nodes, before, strict=True)]
        assert max(added) < 100_000
        for each in nodes:
            recording = read(await recorded(each))
            replay = Replay(recording.frozen)
            replay.run(recording.segments)
            assert replay.differs_ns is None


def is_known(asking, node):
    with suppress(NoRouteError):
        return asking.route(node).is_known
    return False


def kept_bytes(node):
    """Return the memory of the segments in the ring of a node."""
    return sum(interval.bytes for interval in unwrap(node.feature("recorder")._recorder).ring._intervals)


@pytest.mark.slow
async def test_a_file_that_is_not_whole_is_refused(node):
    async with node("g", "global", "world") as g:
        lines = await recorded(g)
    with pytest.raises(BadRecordingError, match="is truncated"):
        read(lines[:-1])
    with pytest.raises(BadRecordingError, match="expected a recording"):
        read(['{"mpreg": "backup"}'])
    with pytest.raises(BadRecordingError, match="has the format 2; this mpreg reads 1"):
        read([lines[0].replace('"format":1', '"format":2')])


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_clock")
async def test_a_replay_starts_from_a_snapshot_of_the_running_node(node, monkeypatch, caplog):
    monkeypatch.setattr(ring, "REST_S", 0.0)
    monkeypatch.setattr(ring, "SHARE", 0)
    top = node("g", "global", "world", recorder={"minutes": 0.001, "bytes_max": 1_000_000})
    async with top as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        await r.serve("echo", echo)
        kept = unwrap(g.feature("recorder")._recorder).ring
        first = kept.snapshot()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anext, g.queue("jobs").work())
            while kept.snapshot() is first:
                assert ENDED not in caplog.messages, caplog.text
                await g.request("echo", 1, target="r")
                await g.state.put("k", 1)
            tasks.cancel_scope.cancel()
        await g.queue("jobs").put("nobody waits for it any more")
        recording = read(await recorded(g))
        replay = Replay(recording.frozen)
        replay.run(recording.segments)
        assert (replay.differs_ns, replay.core.state.phase) == (None, "ready")


@pytest.mark.slow
async def test_a_full_ring_says_so_and_goes_on_when_a_hub_is_suspect(node, monkeypatch):
    async def head_of_exact_replay():
        recording = read(await recorded(g))
        replay = Replay(recording.frozen)
        replay.run(recording.segments)
        assert (replay.differs_ns, len(recording.segments) > 0) == (None, True)
        assert recording.head.begun_ms <= recording.head.ended_ms <= recording.head.taken_ms
        return recording.head

    monkeypatch.setattr(ring, "REST_S", 600.0)
    async with node("g", "global", "world", recorder={"bytes_max": 1_000_000}) as g:
        await g.serve("echo", echo)
        assert (await head_of_exact_replay()).warning == ""
        recorder = unwrap(g.feature("recorder")._recorder)
        while not recorder.log.is_paused:
            await g.request("echo", bytes(100_000))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(anext, g.queue("jobs").work())
            assert "s before the save, but" in (await head_of_exact_replay()).warning
            recorder.on_member(None, SimpleNamespace(change="suspect", member=SimpleNamespace(tier="global")))
            await g.request("echo", 1)
            await g.queue("jobs").put("a")
        assert " s, but `recorder.minutes` asks for the last 300 s" in (await head_of_exact_replay()).warning


@pytest.mark.slow
async def test_no_value_of_a_program_ends_the_recording(node):
    deep = []
    for _ in range(1_000):
        deep = [deep]
    async with node("g", "global", "world") as g:
        for how in ({}, {"consistency": "linearizable"}):
            await g.state.put("k", 1 << 70, **how)
            with pytest.raises(InvalidInputError):
                await g.state.put("k", deep, **how)
        recording = read(await recorded(g))
    replay = Replay(recording.frozen)
    replay.run(recording.segments)
    assert (replay.differs_ns, replay.core.replication.get("k", "federation").value) == (None, 1 << 70)


@pytest.mark.slow
@pytest.mark.parametrize("place", [(os, "fork"), (os, "wait4"), (snapshots, "mkstemp"), (input_log, "freeze")])
@pytest.mark.usefixtures("virtual_clock")
async def test_a_node_goes_on_without_its_recorder_if_that_raises(node, monkeypatch, caplog, place):
    monkeypatch.setattr(ring, "REST_S", 0.0)
    monkeypatch.setattr(ring, "SHARE", 0)

    def fails(*_, **__):
        raise OSError(place[1])

    async with node("g", "global", "world", recorder={"minutes": 0.001, "bytes_max": 1_000_000}) as g:
        await until(g.ready)
        monkeypatch.setattr(*place, fails)
        await g.serve("echo", echo)
        while not caplog.records:
            await g.request("echo", 1)
            await g.state.put("k", [1])
        for number in range(200):
            assert (await g.request("echo", number)).payload == number
        with pytest.raises(NotFoundError, match="or the recorder failed"):
            await recorded(g)
        monkeypatch.undo()
        counted = g._driver.core.state.counters["mpreg_core_errors_total", ()]
    (line,) = caplog.records
    assert (line.message, str(line.exc_info[1]), counted) == (ENDED, place[1], 1)
