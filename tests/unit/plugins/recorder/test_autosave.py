"""A node saves a recording by itself if something goes wrong."""

import os

import pytest
from real_nodes import until

from mpreg_recorder import autosave, feature
from mpreg_recorder.autosave import Saver
from mpreg_recorder.event_search import EventSearch
from mpreg_recorder.recording import Span, read
from mpreg_recorder.replay import Replay
from mpreg_recorder.snapshots import Snapshot


def replayed(file):
    """What the node in a recording logged, if it decides as it did."""
    recording = read(file.read_text().splitlines())
    replay, search = Replay(recording.frozen), EventSearch()
    replay.run(recording.segments, search.observe)
    assert replay.differs_ns is None
    return [line.says for line in search.lines]


async def fail_once_it_is_seen(node, other):
    async with node as running:
        await until(lambda: running.ready() and len(other.members()) == 2)
        raise ZeroDivisionError


@pytest.mark.slow
@pytest.mark.anyio
async def test_recordings_are_there_after_an_exception_ends_a_hub(node, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(feature, "UPTIME_S_MIN", 0.0)
    folder = tmp_path / "data" / "recordings"
    top = node("g", "global", "world", durable=True)
    async with top as g:
        with pytest.raises(ZeroDivisionError):
            await fail_once_it_is_seen(node("r", "regional", "us", above=top, durable=True), g)
        await until(lambda: len([*folder.glob("*/*.rec")]) == 2)
    (of_hub,) = (folder / "r").iterdir()
    (of_other,) = (folder / "g").iterdir()
    assert (of_hub.name[20:], of_other.name[20:]) == ("ended.rec", "hub-lost.rec")
    assert "attached to the hub g" in replayed(of_hub)
    assert replayed(of_other)[-1].startswith("r in global: failed")
    assert f"the hub r failed: `mpreg replay {of_other}`" in caplog.text
    assert of_hub.stat().st_mode & 0o777 == 0o600


@pytest.fixture
def save(tmp_path):
    """Saves a recording of nothing, which is so many hours old."""

    def save(reason, hours, saver=None):
        saver = saver or Saver("n", tmp_path)
        path = saver._write(f"2026-01-01T{23 - hours:02}-00-00_{reason}", Snapshot("a node"), [], Span(0, 0))
        os.utime(path, (path.stat().st_mtime - 3600 * hours,) * 2)
        saver._make_room()
        return path

    return save


@pytest.mark.slow
def test_the_oldest_recordings_go(save, tmp_path, monkeypatch):
    files = [save(f"reason-{hours}", hours) for hours in range(9, 0, -1)]
    assert sorted(tmp_path.iterdir()) == files[-autosave.FILES_MAX :]
    monkeypatch.setattr(autosave, "BYTES_MAX", 2.5 * files[-1].stat().st_size)
    latest = save("again", 0)
    assert sorted(tmp_path.iterdir()) == [files[-1], latest]


@pytest.mark.slow
def test_a_reason_that_comes_again_and_again_is_saved_now_and_then(save, tmp_path):
    assert Saver("n", tmp_path).is_due("hub-lost")
    save("hub-lost", 0)
    save("ended", 1)
    again = Saver("n", tmp_path)
    assert [again.is_due(reason) for reason in ("hub-lost", "ended", "other")] == [False, True, True]


@pytest.mark.slow
def test_the_log_line_says_what_a_recording_lacks(tmp_path, caplog):
    Saver("n", tmp_path)._save("ended", "it ended", Snapshot("a node"), [], Span(0, 0, "it is short"))
    assert caplog.messages[-1].endswith("of this node; it is short")


def test_other_files_in_the_folder_stay_and_take_no_room(save, tmp_path, monkeypatch):
    monkeypatch.setattr(autosave, "FILES_MAX", 1)
    others = {tmp_path / name for name in ("2025_notes.txt", "keep_1.rec", "2025-01-01T00-00-00_ended.rec.gz")}
    for path in others:
        path.touch()
    latest = save("ended", 0)
    assert set(tmp_path.iterdir()) == {latest, *others}
