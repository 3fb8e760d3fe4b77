"""A recording names its release, and one of another release is shown without a replay.

In `other_release.rec.gz`, the node `hub` sent three requests to the node `region`, and wrote one key. Its head has only
the required fields.
"""

import gzip
import json
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec import structs

from mpreg_core import __version__
from mpreg_recorder import release
from mpreg_recorder.incident import first_event
from mpreg_recorder.recording import BadRecordingError, head_of, read

HINT = "install the release of the node, and replay it with mpreg 0.1.0 on Python 3.11"


@pytest.fixture
def old(tmp_path_factory):
    file = tmp_path_factory.mktemp("old") / "other_release.rec"
    file.write_bytes(gzip.decompress(Path(__file__).with_name("other_release.rec.gz").read_bytes()))
    return file


def replay(*words):
    command = [sys.executable, "-m", "mpreg_cli", "replay", *map(str, words)]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert "Traceback" not in ended.stderr
    return ended


@pytest.mark.slow
def test_an_old_recording_shows_its_contents_and_names_the_release_that_replays_it(old):
    ended = replay(old)
    found = json.loads(ended.stdout)
    assert (ended.returncode, ended.stderr.endswith(f"{HINT}\n")) == (1, True)
    assert (found["node"], found["same"], found["events"]) == ("hub", None, [])
    assert found["replay_with"] == "0.1.0"
    assert (found["contents"]["calls"]["requests/ask"], found["contents"]["calls"]["replication/put"]) == (3, 1)
    (sender,) = found["contents"]["senders"]
    assert (sender["node"], found["begun"] <= sender["first"] < sender["last"]) == ("region", True)


@pytest.mark.slow
def test_nothing_that_needs_a_replay_is_written_for_an_old_recording(old, tmp_path):
    wanted = ("--until", "ready", "--report", tmp_path, "--redact", tmp_path, "--to-test", tmp_path / "test_a.py")
    ended = replay(old, *wanted, "--output", "table")
    assert (ended.returncode, [*tmp_path.iterdir()]) == (1, [])
    assert "these options are ignored: --until, --redact, --report, --to-test" in ended.stderr
    assert "  3  requests/ask\n" in ended.stdout
    assert ended.stdout.endswith("not replayed, which needs mpreg 0.1.0\n")


@pytest.mark.slow
def test_a_test_that_was_made_from_an_old_recording_does_not_pass_in_silence(old):
    with pytest.raises(BadRecordingError) as caught:
        first_event(old, "no such event")
    assert caught.value.message.endswith(HINT)


@pytest.mark.slow
@pytest.mark.anyio
async def test_old_and_new_recordings_of_a_rolling_update_are_shown_together(old, node, tmp_path):
    new = tmp_path / "new.rec"
    async with node("g", "global", "world") as g:
        new.write_text("".join([f"{line}\n" async for line in g.feature("recorder").recording()]))
    found = json.loads(replay(old, new).stdout)
    assert [(each["node"], each["build"], "contents" in each) for each in found["recordings"]] == [
        ("hub", "", True),
        ("g", release.build_digest(), False),
    ]
    assert (found["same"], {line["node"] for line in found["events"]}) == (False, {"g"})


@pytest.mark.slow
def test_a_recording_of_another_build_that_cannot_run_names_that_build(old, tmp_path):
    head, rest = old.read_text().split("\n", 1)
    other, named = tmp_path / "other.rec", {"release": __version__, "build": "ab12", "commit": "cd34"}
    other.write_text(json.dumps(json.loads(head) | named) + f"\n{rest}")
    said = replay(other).stderr
    assert f"the node ran release {__version__} (commit cd34, build ab12)" in said
    assert len(said) < 1000


@pytest.mark.slow
@pytest.mark.anyio
async def test_a_recording_of_another_minor_release_is_shown_and_not_run(node, tmp_path):
    async with node("g", "global", "world") as g:
        head, *rest = [line async for line in g.feature("recorder").recording()]
    other = tmp_path / "other.rec"
    other.write_text("\n".join((json.dumps(json.loads(head) | {"release": "0.5.0", "build": "ab12"}), *rest, "")))
    ended = replay(other)
    assert (ended.returncode, json.loads(ended.stdout)["same"], ended.stderr.count("\n")) == (1, None, 1)
    assert "the node ran release 0.5.0 (build ab12)" in ended.stderr
    assert "replay it with mpreg 0.5.0 (build ab12)" in ended.stderr


@pytest.mark.slow
def test_a_new_head_has_the_version_and_the_build(old):
    head = head_of("a")
    assert (head.is_replayable, head.release, head.build) == (True, __version__, release.build_digest())
    assert not read(old.read_text().splitlines()).head.is_replayable


def test_the_build_follows_the_source_and_not_its_folder(tmp_path, monkeypatch):
    monkeypatch.setattr(release, "entry_points", lambda group: [SimpleNamespace(module="mpreg_sample.plugin")])
    monkeypatch.setattr(release, "BASE_PACKAGES", ())
    digests = []
    for folder, source in (("a", "x = 1"), ("b", "x = 1"), ("c", "x = 2")):
        (tmp_path / folder / "mpreg_sample").mkdir(parents=True)
        (tmp_path / folder / "mpreg_sample" / "__init__.py").write_text(source)
        monkeypatch.syspath_prepend(tmp_path / folder)
        digests.append(release.build_digest.__wrapped__())
    assert digests[0] == digests[1] != digests[2]


@pytest.mark.parametrize(("origin", "commit"), [('{"vcs_info": {"commit_id": "ab"}}', "ab"), ("{}", ""), (None, "")])
def test_the_commit_is_that_of_the_git_url(monkeypatch, origin, commit):
    monkeypatch.setattr(release, "distribution", lambda name: SimpleNamespace(read_text=lambda file: origin))
    assert release.installed_commit.__wrapped__() == commit


@pytest.mark.slow
def test_a_recording_that_lacks_its_latest_inputs_shows_the_span_that_it_has(old):
    whole = read(old.read_text().splitlines())
    late = structs.replace(whole, head=structs.replace(whole.head, taken_ms=whole.head.taken_ms + 60_000))
    assert late.begun_ns <= late.segments[-1].begun_ns <= late.ended_ns < late.taken_ns - 59 * 10**9
    old.write_text("\n".join(late.lines()) + "\n")
    found = json.loads(replay(old).stdout)
    assert found["begun"] < found["ended"] < found["taken"]
    assert f"to {found['ended'][11:23]} UTC" in replay(old, "--output", "table").stdout
    empty = structs.replace(whole, segments=[])
    assert empty.begun_ns == empty.ended_ns == whole.taken_ns
