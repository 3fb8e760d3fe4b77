"""A planted bug becomes a test by `mpreg replay --to-test`. The test fails with the bug, and passes without it."""

import runpy

import pytest
from recorded import record

from mpreg_core import ns
from mpreg_recorder.event_search import EventSearch
from mpreg_recorder.incident import content_of, seek, write_test
from mpreg_recorder.recording import Recording, head_of
from mpreg_recorder.replay import Replay


@pytest.fixture
def hasty(monkeypatch):
    """The bug: a suspect has no time to defend itself. Gives what mends it."""
    monkeypatch.setattr("mpreg_detector_swim.suspicion.ns", lambda seconds: ns(seconds) // 1000)
    return monkeypatch.undo


def test_a_planted_bug_becomes_a_test_that_passes_once_it_is_mended(fleet, hasty, tmp_path):
    fed = fleet()
    lives = record(fed.world)
    fed.grow(regions=("us",), hubs=1)
    fed.world.run(10)
    fed.world.pause("c-us-1-1")
    fed.world.run(3.5)
    fed.world.resume("c-us-1-1")
    fed.world.run(5)
    hub = [life for life in lives if life.id == "l-us-1"][-1]
    hub.log.flush()
    frozen = hub.snapshots[0][1]
    recording, path = tmp_path / "incident.rec", tmp_path / "test_incident.py"
    recording.write_text("".join(f"{line}\n" for line in Recording(head_of(hub.id), frozen, hub.segments).lines()))

    search = EventSearch("c-us-1-1 failed")
    seek(Replay(frozen), hub.segments, search, lambda step: None)
    assert search.is_found
    write_test(path, "c-us-1-1 failed", content_of(str(recording), hub.id, "c-us-1-1 failed", search, str))
    test = runpy.run_path(str(path))["test_c_us_1_1_is_not_declared_failed"]
    with pytest.raises(AssertionError):
        test()
    hasty()
    test()
