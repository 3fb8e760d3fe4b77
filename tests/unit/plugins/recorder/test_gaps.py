"""`doctor` warns of a gap in the recording, and nothing else changes by it."""

import anyio
import pytest

from mpreg_recorder import gaps, ring
from mpreg_recorder.recording import read
from mpreg_recorder.replay import Replay

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


async def test_a_gap_is_a_warning_that_leaves_the_node_healthy_and_its_replay_exact(node, monkeypatch):
    async def ignore(request):
        pass

    def found():
        return [(it.kind, it.severity) for it in g.findings()]

    monkeypatch.setattr(ring, "REST_S", 1e6)
    top = node("g", "global", "world", recorder={"bytes_max": 1_000_000})
    async with top as g, node("r", "regional", "us", above=top):
        await g.serve("ignore", ignore)
        assert found() == []
        for _ in range(30):
            await g.request("ignore", "x" * 100_000)
        assert (found(), g.health().status) == ([("recording_gap", "warning")], "healthy")

        monkeypatch.setattr(ring, "REST_S", 0.0)
        monkeypatch.setattr(ring, "SHARE", 0)
        while g._driver.core.itself.plugin_features["recorder"].ring.is_full:
            await g.request("ignore", None)
            await anyio.sleep(0.001)
        assert found() == [("recording_gap", "warning")]
        recording = read([line async for line in g.feature("recorder").recording()])
    replay = Replay(recording.frozen)
    replay.run(recording.segments)
    assert (replay.differs_ns, len(replay.core.plugin_features["recorder"].problems())) == (None, 1)
    replay.core.state.now_ns += gaps.SHOWN_NS
    assert replay.core.plugin_features["recorder"].problems() == ()
