"""Reading the dashboard's counts changes neither a replay nor its redacted copy."""

import anyio
import pytest
from real_nodes import until

from mpreg_recorder.recording import read
from mpreg_recorder.redaction import redact
from mpreg_recorder.replay import Replay

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


def counted(core):
    return [group for step in core.state.calls.steps.values() for group in step.groups("pay")]


async def test_a_replay_has_the_counts_of_the_node(node):
    async def pay(request):
        return None

    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        await g.serve("pay", pay)
        await r.request("pay", None, wait_for_ready=True)
        while not any(it.groups for it in (await g.feature("operations").calls.collect("pay", 60)).nodes):
            await anyio.sleep(0.1)
        for each in (g, r):
            recording = read([line async for line in each.feature("recorder").recording()])
            for copy in (recording, redact(recording, b"a secret").recording):
                replay = Replay(copy.frozen)
                replay.run(copy.segments)
                assert (replay.differs_ns, counted(replay.core)) == (None, counted(each._driver.core))
