"""What the gateway and the queues give a node is in its replay, and their secrets are not in a redacted copy."""

import pytest
from gateway_sites import site

from mpreg_client import Client
from mpreg_core import MpregError
from mpreg_recorder.recording import read
from mpreg_recorder.redaction import redact
from mpreg_recorder.replay import Replay

__all__ = ["site"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


async def recording_of(node):
    return read([line async for line in node.feature("recorder").recording()])


def everything(recording):
    return recording.frozen + b"".join(segment.entries for segment in recording.segments)


@pytest.mark.parametrize("path", ["own", "hubs"])
async def test_a_copy_has_no_header_of_a_request_through_the_gateway(site, path):
    fields = "X-Mpreg-Header-Plan: PLANTED-plan\r\nCookie: PLANTED-cookie\r\nBaggage: a=PLANTED-baggage\r\n"
    async with site(path) as it:
        assert (await it.ask(fields=fields)).status == 200
        recordings = [await recording_of(each.api) for each in it.nodes.values()]
    assert any(b"PLANTED-plan" in everything(each) for each in recordings)
    for each in recordings:
        assert b"PLANTED" not in everything(redact(each, b"a secret").recording)


async def test_a_replay_has_the_options_that_the_queues_had_at_each_time(node):
    async def accepted(client):
        count = 0
        while count < 10:
            try:
                await client.queue("mail").put(count)
            except MpregError:
                break
            count += 1
        return count

    def with_limit(jobs):
        return node("g", "global", "world", options={"queues": {"max_jobs": jobs}}, read=lambda: reloaded)

    reloaded = with_limit(5)._config
    async with with_limit(2) as g, Client(g.status().node.routing) as client:
        assert await accepted(client) == 2
        for _ in range(50):
            g.health()
        await g.reload()
        assert await accepted(client) == 3
        recording = await recording_of(g)
    for copy in (recording, redact(recording, b"a secret").recording):
        replay = Replay(copy.frozen)
        replay.run(copy.segments)
        jobs = [it.job_index.queues["mail"].count for it in replay.core.plugin_features["queues"].brokers.values()]
        assert (replay.differs_ns, sum(jobs)) == (None, 5)
