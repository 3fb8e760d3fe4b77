"""The dashboard shows what a node has recorded, with a slider through time."""

import pytest
from browser import browser, is_installed
from recorded import record

from mpreg_cli.program.dashboard import in_one_file
from mpreg_recorder.picture import ReportView
from mpreg_recorder.reachability import Reachability
from mpreg_recorder.replay import Replay


@pytest.fixture
def shown(fleet):
    """What a local hub saw: one of its members crashes after 10 s, and comes back 20 s later."""
    fed = fleet()
    lives = record(fed.world)
    fed.grow(regions=("us",), hubs=1)
    fed.world.run(10)
    fed.world.crash("c-us-1-1")
    fed.world.run(20)
    fed.world.start("c-us-1-1")
    fed.world.run(10)
    hub = [life for life in lives if life.id == "l-us-1"][-1]
    hub.log.flush()
    replay = Replay(hub.snapshots[0][1])
    reachability, picture = Reachability(replay.core), ReportView(replay.core)
    replay.run(hub.segments, lambda step: (reachability.observe(step), picture.observe(step)))
    reachability.end()
    return picture.as_json(reachability)


def test_a_picture_has_each_change_and_who_was_silent(shown):
    (bar,) = shown["faults"]
    assert (bar["name"], round(bar["for"])) == ("c-us-1-1 did not respond", 20)
    states = [(at, status) for at, name, status, *_ in shown["changes"] if name == "c-us-1-1"]
    assert [status for _, status in states] == ["alive", "failed", "alive"]
    assert states[1][0] == pytest.approx(bar["at"], abs=2)
    assert [each["event"]["change"] for each in shown["events"] if "change" in each["event"]] == ["failed", "recovered"]


@pytest.mark.slow
@pytest.mark.skipif(not is_installed(), reason="needs chromium and chromedriver")
@pytest.mark.xdist_group("browser")
@pytest.mark.timeout(180)
def test_the_page_shows_the_recording_at_each_moment(shown, tmp_path):
    file = tmp_path / "report.html"
    file.write_text(in_one_file([shown], ""))
    with browser() as window:
        window.open(file.as_uri())
        window.wait("document.querySelectorAll('#tree [role=treeitem]').length > 2")
        assert window.text("#name") == "l-us-1, as recorded"
        window.run("document.querySelector('.faults button').click()")
        assert "1 failed" in window.text("#verdict")
        assert "c-us-1-1 failed" in window.text("#feed-list")
        assert window.complaints() == []
