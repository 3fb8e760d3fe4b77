"""A recording can be given to others: a copy has no secrets and no payloads, and can still be run again."""

from contextlib import suppress

import anyio
import pytest
from msgspec import structs
from real_nodes import until

from mpreg_client import Client
from mpreg_core import DeclinedError, InvalidInputError, MpregError
from mpreg_node.crdt.keys import full_key
from mpreg_recorder import ring
from mpreg_recorder.recording import read
from mpreg_recorder.redaction import redact
from mpreg_recorder.replay import Replay
from mpreg_recorder.serialization import freeze

pytestmark = pytest.mark.slow

PLANTED = "PLANTED"
"""Part of every value that the programs of these tests use. No name of a node, a service or a key has it."""

STEPS_MIN = 20
"""Right after a snapshot, a recording has so few steps that a share of them says nothing."""


async def echo(request):
    if request.payload == "PLANTED-wrong":
        raise ValueError("PLANTED-error")
    return request.payload


async def fail(request):
    raise ValueError("PLANTED-error of a client")


async def use_everything(g, r):
    """Each way by which a program's values come into a node."""
    await r.serve("echo", echo)
    await g.serve("here", echo)
    for payload in ("PLANTED-ü\n", b"PLANTED-bytes", {"PLANTED-a": ["PLANTED-b", 4711]}):
        await g.request("echo", payload, target="r")
        await r.request("here", payload)
    with suppress(Exception):
        await g.request("echo", "PLANTED-wrong", target="r")
    async with r.subscribe("news.*") as news:
        await g.publish("news.a", "PLANTED-message", at_least_once=True)
        await anext(aiter(news))
    await g.state.put("plain", "PLANTED-value")
    await g.state.put("set", {"add": ["PLANTED-element"]}, policy="set")
    await g.state.put("map", {"PLANTED-name": {"b": "PLANTED-in-map"}}, policy="map")
    await g.state.put("siblings", "PLANTED-sibling", policy="vector_clock")
    await g.state.put("decided", {"a": "PLANTED-decided"}, consistency="linearizable")
    for consistency in ("eventual", "linearizable"):
        await r.state.put(f"leased-{consistency}", "PLANTED-leased", ttl=60, ephemeral=True, consistency=consistency)
    await g.queue("jobs").put("PLANTED-job")
    await g.queue("others").put("PLANTED-job that stays")
    async for job in r.queue("jobs").work():
        await job.ack()
        break
    async with g.lock("lock"):
        pass
    async with Client(r.status().node.routing, token="PLANTED-token") as client:
        await client.request("echo", "PLANTED-client")
        await client.state.put("by-client", "PLANTED-by-client")
        await client.serve("failing", fail)
        with suppress(Exception):
            await client.request("failing", None)


async def recording_of(node, *, is_late):
    """What the node has now. A late one has a snapshot with the values of programs, and many steps after it."""
    while True:
        recording = read([line async for line in node.feature("recorder").recording()])
        if not is_late or (b"PLANTED" in recording.frozen and redact(recording, b"a secret").steps > STEPS_MIN):
            return recording
        await anyio.sleep(0.02)
        for _ in range(STEPS_MIN):
            await node.request("echo", "PLANTED-later", target="r")


@pytest.fixture(params=[False, True], ids=["from the start", "from a later snapshot"])
async def recordings(request, node, monkeypatch):
    """Of two nodes that live through everything."""
    monkeypatch.setattr(ring, "REST_S", 0.0)
    monkeypatch.setattr(ring, "SHARE", 0)
    monkeypatch.setattr(ring, "LITTLE", 1_000_000)
    sections = {"recorder": {"minutes": 0.001}} if request.param else {}
    top = node("g", "global", "world", **sections)
    async with top as g, node("r", "regional", "us", above=top, **sections) as r:
        await until(r.ready)
        await use_everything(g, r)
        yield [await recording_of(each, is_late=request.param) for each in (g, r)]


def everything(recording):
    return recording.frozen + b"".join(segment.entries for segment in recording.segments)


def leaks(data):
    return [data[max(0, at - 60) : at + 30] for at in [data.find(b"PLANTED")] if at >= 0]


def secrets_of(recording):
    """The keys with which the node's pools seal datagrams."""
    replay = Replay(recording.frozen)
    replay.run(recording.segments)
    return {key for stack in replay.core.state.lowest_first() for key in stack.keys}


@pytest.mark.anyio
async def test_a_copy_has_no_secret_and_no_payload_and_replays(recordings):
    for recording in recordings:
        whole = everything(recording)
        assert (whole.count(b"PLANTED") > 5, len(keys := secrets_of(recording)) > 0) == (True, True)
        copy, steps, others = redact(recording, b"a secret")
        found = everything(copy)
        assert leaks(found) == []
        assert [key for key in keys if key in found] == []
        replay = Replay(copy.frozen)
        replay.run(copy.segments)
        print(steps, others)
        assert (replay.differs_ns, others < steps / 20) == (None, True)
    assert replay.core.replication.store.entry(full_key("federation", "", "by-client")) is not None


@pytest.mark.anyio
@pytest.mark.parametrize("error", [ValueError, DeclinedError, InvalidInputError])
async def test_no_snapshot_has_the_error_of_a_handler_or_a_quote_of_it(node, error):
    async def broken(request):
        raise error("PLANTED-error")

    top = node("g", "global", "world")
    async with top as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        async with Client(r.status().node.routing) as one, Client(r.status().node.routing) as other:
            await one.serve("mixed", broken)
            await other.serve("mixed", echo)
            await one.serve("broken", broken)
            while PLANTED not in str(await g.services()):  # the catalog quotes the circuit breakers
                for service in ("mixed", "broken") * 5:
                    with suppress(MpregError):
                        await g.request(service, None, idempotent=True)
                await anyio.sleep(0.05)
            recordings = [await recording_of(each, is_late=False) for each in (g, r)]
    for recording in recordings:
        assert leaks(everything(redact(recording, b"a secret").recording)) == []
        replay = Replay(recording.frozen)
        steps = (step for step in replay.steps(recording.segments) if PLANTED in str(step.arguments))
        snapshots = [freeze(replay.core) for _ in steps]
        assert leaks(snapshots[-1]) != []
        for frozen in snapshots[:3] + snapshots[-3:]:
            later = structs.replace(recording, frozen=frozen, segments=[])
            assert leaks(redact(later, b"a secret").recording.frozen) == []
