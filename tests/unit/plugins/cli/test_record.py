"""`mpreg record save` and `mpreg replay`: the replay runs in another process, as on an operator's machine."""

import json
import os
import re
import runpy
import subprocess
import sys

import pytest

from mpreg_cli.common.http import Refused
from mpreg_cli.operate import record
from mpreg_recorder.recording import Span, read


@pytest.fixture
def recording(ask, tmp_path):
    """The file of what the hub heard."""
    file = tmp_path / "incident.rec"
    assert ask("state", "put", "recorded", "1", "--scope", "pool").exit_code == 0
    saved = json.loads(ask("record", "save", str(file)).stdout)
    assert saved == {"file": str(file), "bytes": file.stat().st_size}
    return file


def replay(*words):
    """The texts of another process, in which sets have another order."""
    command = [sys.executable, "-m", "mpreg_cli", "replay", *map(str, words)]
    environment = {**os.environ, "PYTHONHASHSEED": "7"}
    return subprocess.run(command, capture_output=True, text=True, timeout=50, check=False, env=environment)


@pytest.mark.slow
def test_a_saved_recording_replays_exactly(recording):
    assert recording.stat().st_mode & 0o777 == 0o600, "it has the keys of the federation"
    ended = replay(recording)
    found = json.loads(ended.stdout)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert (found["node"], found["same"], found["differs"]) == ("hub", True, None)
    assert "attached to the hub region" in {line["says"] for line in found["events"]}


@pytest.mark.slow
def test_the_recordings_of_a_pool_are_collected(ask, federation, tmp_path):
    ended = ask("record", "collect", "--api", federation["region"], str(tmp_path / "incident"))
    found = json.loads(ended.stdout)
    assert (ended.exit_code, found["pool"], [*found["saved"]], found["missing"]) == (
        0,
        "regional:eu",
        ["region", "hub"],
        {},
    )
    for name in found["saved"]:
        file = tmp_path / "incident" / f"{name}.rec"
        assert (file.stat().st_mode & 0o777, json.loads(replay(file).stdout)["node"]) == (0o600, name)


@pytest.mark.slow
@pytest.mark.parametrize("verb", ["save", "collect"])
def test_a_recording_that_lacks_something_is_saved_with_a_warning(ask, monkeypatch, tmp_path, verb):
    assert "warning" not in ask("record", verb, str(tmp_path / "whole")).stderr
    monkeypatch.setattr("mpreg_recorder.ring.Ring.span", lambda *_: Span(0, 0, "it is \x1bshort"))
    ended = ask("record", verb, str(tmp_path / "short"))
    assert ended.exit_code == 0
    assert re.search(r"warning: .*short.*: it is \\x1bshort", ended.stderr)


def test_a_hub_gives_its_recording_to_no_hub_below(ask, tmp_path):
    ended = ask("record", "collect", "--pool", "regional:eu", str(tmp_path))
    found = json.loads(ended.stdout)
    assert (ended.exit_code, [*found["saved"]], [*found["missing"]]) == (1, ["hub"], ["region"])
    assert "only to hubs of its own tier or above: run `mpreg record save` there" in found["missing"]["region"]


@pytest.mark.slow
@pytest.mark.parametrize(("status", "code"), [("left", 0), ("failed", 1)])
def test_a_node_that_has_left_the_pool_is_named_and_is_no_error(ask, monkeypatch, tmp_path, status, code):
    """A pool remembers for long who was in it."""
    member = {"id": "guest", "hub_tier": "cluster", "status": status}
    monkeypatch.setattr("mpreg_cli.common.http.NodeHttp.get", lambda *_, **__: {"members": [member]})
    ended = ask("record", "collect", "--pool", "local:hub", str(tmp_path))
    assert (ended.exit_code, json.loads(ended.stdout)["missing"]) == (code, {"guest": f"it has {status}"})


@pytest.mark.slow
def test_recordings_of_several_nodes_share_one_time_line(ask, federation, tmp_path):
    assert ask("record", "collect", "--api", federation["region"], str(tmp_path)).exit_code == 0
    files = (tmp_path / "hub.rec", tmp_path / "region.rec")
    ended = replay(*files)
    found = json.loads(ended.stdout)
    times = [line["at"] for line in found["events"]]
    assert (ended.returncode, found["same"], [each["node"] for each in found["recordings"]]) == (
        0,
        True,
        ["hub", "region"],
    )
    assert (times == sorted(times), {line["node"] for line in found["events"]}) == (True, {"hub", "region"})
    stopped = json.loads(replay(*files, "--until", "hub in regional:eu: joined").stdout)
    assert stopped["events"] == found["events"][: len(stopped["events"])]
    assert stopped["events"][-1]["node"] == "region"
    ended = replay(*files, "--route", "world")
    assert (ended.returncode, "several files need --until" in ended.stderr) == (2, True)


@pytest.mark.slow
def test_a_member_that_gives_no_recording_is_named(ask, tmp_path, monkeypatch):
    lines_of = record._lines

    def lines(node, name):
        if name == "region":
            raise Refused("timeout: no reply came in time")
        return lines_of(node, name)

    monkeypatch.setattr(record, "_lines", lines)
    ended = ask("record", "collect", "--pool", "regional:eu", str(tmp_path))
    found = json.loads(ended.stdout)
    assert (ended.exit_code, found["missing"]) == (1, {"region": "timeout: no reply came in time"})
    assert [file.name for file in tmp_path.iterdir()] == ["hub.rec"]


@pytest.mark.slow
def test_a_hub_that_lies_writes_no_file_outside_the_folder(ask, tmp_path, monkeypatch):
    get = record.NodeHttp.get

    def lie(node, path, **query):
        found = get(node, path, **query)
        if path == "/api/members":
            found["members"][0]["id"] = "../outside"
        return found

    monkeypatch.setattr(record.NodeHttp, "get", lie)
    found = json.loads(ask("record", "collect", "--pool", "local:hub", str(tmp_path / "incident")).stdout)
    assert found["missing"] == {"../outside": "not a valid node id"}
    assert [file.name for file in tmp_path.iterdir()] == ["incident"]


def test_a_pool_without_this_node_is_refused(ask, tmp_path):
    folder = tmp_path / "incident"
    ended = ask("record", "collect", "--pool", "nopool", str(folder))
    assert (ended.exit_code, ended.stdout, folder.exists()) == (1, "", False)
    assert "this node is not in pool nopool, but in local:hub and regional:eu; ask a member of it" in ended.stderr


@pytest.mark.slow
def test_a_place_that_takes_no_recording_is_named(ask, tmp_path):
    file = tmp_path / "hub.yaml"
    file.write_text("a: 1")
    ended = ask("record", "collect", "--pool", "regional:eu", str(file))
    assert (ended.exit_code, ended.stderr) == (1, f"mpreg: {file}: cannot create the directory: File exists\n")
    for path, why in (
        (file / "x.rec", "Not a directory"),
        (tmp_path / "missing" / "x.rec", "No such file or directory"),
    ):
        ended = ask("record", "save", str(path))
        assert (ended.exit_code, ended.stderr) == (1, f"mpreg: {path}: cannot write the recording: {why}\n")
        assert type(ended.exception) is SystemExit
    assert [each.name for each in tmp_path.iterdir()] == ["hub.yaml"]


@pytest.mark.slow
def test_a_replay_stops_at_a_moment_and_says_which_way_a_request_took(recording):
    found = json.loads(replay(recording, "--until", "node ready", "--route", "world").stdout)
    assert found["events"][-1]["says"] == "the node is ready"
    assert (found["route"]["to"], found["route"]["next_hop"]) == ("world", "region")
    shown = replay(recording, "--until", "node ready", "--route", "world", "--output", "table").stdout.splitlines()
    assert shown[0].endswith("  the node is ready")
    assert [line.split(maxsplit=1)[1] for line in shown if line.startswith(("to ", "path "))] == [
        "world",
        "hub -> region",
    ]
    ended = replay(recording, "--until", "mars failed")
    assert (ended.returncode, ended.stderr) == (1, f"mpreg: {recording}: no event with the words 'mars failed'\n")


@pytest.mark.slow
def test_a_replay_says_when_the_same_happened_again_and_explains_that_moment_too(recording):
    first = json.loads(replay(recording, "--until", "the node").stdout)
    later = first["later"]
    assert (len(later) > 0, {"the node" in line["says"] for line in later}) == (True, {True})
    at = later[-1]["at"]
    for time in (at, at[11:23]):
        assert json.loads(replay(recording, "--until", f"the node {time}").stdout)["events"][-1]["at"] == at


@pytest.mark.slow
def test_another_detector_gets_the_silences_of_a_recording(recording):
    ended = replay(recording, "--plugins", "membership=phi")
    (compared, *_) = json.loads(ended.stdout)["compared"]
    assert (compared["was"], compared["name"], compared["pool"]) == ("swim", "phi", "local:hub")
    ended = replay(recording, "--plugins", "consensus=raft")
    assert (ended.returncode, "lacks the votes that another engine would have needed" in ended.stderr) == (2, True)


@pytest.mark.slow
def test_an_incident_becomes_a_test_that_fails_until_the_event_no_longer_happens(recording, tmp_path):
    path = tmp_path / "test_incident.py"
    ended = replay(recording, "--until", "node ready", "--to-test", path)
    assert (ended.returncode, f"run `pytest {path}`" in ended.stderr) == (0, True)
    assert path.with_suffix(".rec").stat().st_mode & 0o777 == 0o600
    test = runpy.run_path(str(path))
    with pytest.raises(AssertionError):
        test["test_no_node_ready"]()
    path.write_text(path.read_text().replace('"node ready"', '"mars failed"'))
    runpy.run_path(str(path))["test_no_node_ready"]()


@pytest.mark.slow
def test_the_report_shows_a_recording_as_the_dashboard_does(recording, tmp_path):
    ended = replay(recording, "--report", tmp_path / "report")
    page = (tmp_path / "report" / "report.html").read_text()
    assert (ended.returncode, "the report is in" in ended.stderr) == (0, True)
    (shown,) = json.loads(re.search(r'<script type="application/json" id="runs">(.*?)</script>', page)[1])
    assert (shown["node"], shown["name"]) == ("hub", "hub, as recorded")
    assert {"hub", "region"} <= {*shown["nodes"]}


@pytest.mark.slow
def test_a_copy_without_payloads_replays_exactly(ask, recording, tmp_path):
    assert ask("state", "put", "recorded", '"PLANTED"', "--scope", "pool").exit_code == 0
    assert ask("queues").exit_code == 0, "this node asks the hubs above, and must be able to read their answer"
    assert ask("record", "save", str(recording)).exit_code == 0
    copies = tmp_path / "copies"
    ended = replay(recording, "--redact", copies)
    copy = copies / recording.name
    assert (ended.returncode, f"{copy} is the copy" in ended.stderr) == (0, True)
    found = [read(file.read_text().splitlines()) for file in (recording, copy)]
    assert [b"PLANTED" in b"".join(segment.entries for segment in each.segments) for each in found] == [True, False]
    again = json.loads(replay(copy).stdout)
    assert (again["same"], again["events"]) == (True, json.loads(ended.stdout)["events"])
    ended = replay(recording, "--redact", copies)
    assert (ended.returncode, f"{copy}: cannot write the copy: File exists" in ended.stderr) == (1, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("--to-test", "test_a.py"), "--to-test: expected --until, too"),
        (("--to-test", "a.py", "--until", "x"), "--to-test: expected test_NAME.py, got a.py"),
        (("--to-test", __file__, "--until", "x"), "exists: choose another name"),
    ],
)
def test_a_test_that_cannot_be_written_is_refused_at_once(words, error):
    ended = replay("no such file", *words)
    assert (ended.returncode, error in ended.stderr) == (2, True)


@pytest.mark.slow
def test_a_recording_of_other_code_says_so(recording):
    head, rest = recording.read_text().split("\n", 1)
    changed = json.loads(head)
    changed["code"]["mpreg_node.kernel.kernel"] += 1
    recording.write_text(f"{json.dumps(changed)}\n{rest}")
    assert "this machine has other code for mpreg_node.kernel.kernel\n" in replay(recording).stderr


@pytest.mark.slow
def test_another_file_is_no_recording(tmp_path):
    file = tmp_path / "other"
    says = f"mpreg: {file}: expected a recording that `mpreg record` made, got another file\n"
    for content in (b"{}", b"no JSON", b"\xff", b""):
        file.write_bytes(content)
        ended = replay(file)
        assert (ended.returncode, ended.stderr) == (1, says)
    ended = replay(tmp_path / "missing")
    assert (ended.returncode, ended.stderr) == (1, f"mpreg: {tmp_path / 'missing'}: there is no such file\n")
