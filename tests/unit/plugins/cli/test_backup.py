"""`mpreg backup`, `restore` and `recover` against a federation; and files that are no copies."""

import json
import subprocess
from functools import partial
from hashlib import sha256
from pathlib import Path

import httpx2
import pytest

from mpreg_cli.operate import backup, restore
from mpreg_cli.operate.copyfile import open_checked

POOL = "local:hub"


@pytest.fixture
def copy(ask, tmp_path):
    """The file of a copy of the hub's pool, with one key."""
    file = tmp_path / "pool.copy"
    assert ask("state", "put", "copied", "1", "--scope", "pool").exit_code == 0
    taken = ask("backup", str(file), "--pool", POOL)
    assert json.loads(taken.stdout).items() >= {"pool": POOL, "node": "hub", "complete": True}.items()
    return file


def edit(copy, old, new):
    """Replace a text, with the trailer that fits."""
    assert old in copy.read_text()
    *lines, end = copy.read_text().replace(old, new).splitlines(keepends=True)
    digest = sha256("".join(lines).encode()).hexdigest()
    copy.write_text("".join(lines) + json.dumps(json.loads(end) | {"sha256": digest}) + "\n")


def test_an_incomplete_backup_exits_with_1_and_replaces_no_file(ask, copy, tmp_path, monkeypatch):
    good = copy.read_text()
    edit(copy, '"complete": true', '"complete": false')
    incomplete = copy.read_text()
    copy.write_text(good)
    monkeypatch.setattr(backup, "_lines", lambda node, pool: iter(incomplete.splitlines()))
    refused = ask("backup", str(copy), "--pool", POOL)
    assert (refused.exit_code, copy.read_text()) == (1, good)
    assert "is unchanged" in refused.stderr
    saved = ask("backup", str(tmp_path / "new"), "--pool", POOL)
    assert (saved.exit_code, (tmp_path / "new").read_text()) == (1, incomplete)


@pytest.mark.slow
def test_a_restore_warns_of_a_copy_that_was_taken_without_a_quorum(ask, copy):
    edit(copy, '"complete": true', '"complete": false')
    assert "so it may lack keys" in ask("restore", str(copy), "--yes").stderr


@pytest.mark.slow
@pytest.mark.parametrize(
    ("field", "told"),
    [
        ('"federation": "mpreg", ', []),
        ("", []),
        ('"federation": "test", ', ["mpreg: the backup is of the federation 'test', and this node is in 'mpreg'"]),
    ],
    ids=["the same", "a backup that names none", "another"],
)
def test_a_restore_names_another_federation_before_it_asks(ask, copy, field, told):
    edit(copy, '"federation": "mpreg", ', field)
    assert [line for line in ask("restore", str(copy)).stderr.splitlines() if "federation" in line] == told
    assert ask("restore", str(copy), "--yes").exit_code == 0


def test_a_pool_goes_back_to_its_copy(ask, copy):
    assert ask("state", "put", "copied", "2", "--scope", "pool").exit_code == 0
    assert ask("state", "put", "added", "2", "--scope", "pool").exit_code == 0
    restored = ask("restore", str(copy), "--yes")
    assert (restored.exit_code, restored.stdout) == (0, "")
    assert f"mpreg: {POOL} is restored to the backup of" in restored.stderr
    assert value_of(ask, "copied") == 1
    assert ask("state", "get", "added", "--scope", "pool").exit_code == 1
    source = value_of(ask, "mpreg.restored")
    assert source["node"] == "hub"


@pytest.mark.slow
def test_a_restore_names_the_bindings_that_it_removes_before_it_asks(ask, api, copy):
    def bind(pattern):
        body = {"pattern": pattern, "scope": "pool"}
        httpx2.post(f"{api}/api/queues/billing/bind", json=body, trust_env=False).raise_for_status()

    bind("kept.#")
    assert ask("backup", str(copy), "--pool", POOL).exit_code == 0
    bind("newer.#")
    told = [line for line in ask("restore", str(copy)).stderr.splitlines() if "binding" in line]
    assert told == ["mpreg: the restore removes the binding of queue billing to newer.#: bind it again later"]
    for pattern in ("kept.#", "newer.#"):
        assert ask("queues", "unbind", "billing", pattern, "--scope", "pool").exit_code == 0


def value_of(ask, key):
    return json.loads(ask("state", "get", key, "--scope", "pool").stdout)["value"]


@pytest.mark.slow
def test_a_backup_is_restored_from_a_pipe(ask, copy):
    assert ask("state", "put", "copied", "2", "--scope", "pool").exit_code == 0
    with subprocess.Popen(["cat", copy], stdout=subprocess.PIPE) as cat:
        assert ask("restore", f"/dev/fd/{cat.stdout.fileno()}", "--yes").exit_code == 0
    assert value_of(ask, "copied") == 1


@pytest.mark.slow
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="it needs /dev/full")
def test_a_pipe_without_room_for_its_copy_is_one_error(ask, copy, monkeypatch):
    monkeypatch.setattr("mpreg_cli.operate.copyfile.TemporaryFile", partial(open, "/dev/full", "wb"))
    with subprocess.Popen(["cat", copy], stdout=subprocess.PIPE) as cat:
        refused = ask("restore", f"/dev/fd/{cat.stdout.fileno()}", "--yes")
    assert isinstance(refused.exception, SystemExit)
    assert refused.stderr.endswith("keep it in TMPDIR: No space left on device\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "is_restored"),
    [
        (lambda copy, newer: newer.rename(copy), True),
        (lambda copy, newer: copy.unlink(), True),
        (lambda copy, newer: copy.write_bytes(newer.read_bytes()), False),
        (lambda copy, newer: copy.write_bytes(b""), False),
    ],
    ids=["replaced", "deleted", "overwritten", "truncated"],
)
def test_only_what_was_checked_is_restored(ask, tmp_path, monkeypatch, change, is_restored):
    for name in "abc":
        assert ask("state", "put", "copied", name, "--scope", "pool").exit_code == 0
        assert ask("backup", str(tmp_path / name), "--pool", POOL).exit_code == 0
    monkeypatch.setattr("mpreg_cli.operate.restore.sure", lambda *_, yes: change(tmp_path / "a", tmp_path / "b"))
    restored = ask("restore", str(tmp_path / "a"))
    assert (restored.exit_code, value_of(ask, "copied")) == ((0, "a") if is_restored else (1, "c"))
    assert ("was overwritten during the restore" in restored.stderr) != is_restored
    assert ("may now have only part of the backup" in restored.stderr) != is_restored


@pytest.mark.slow
def test_a_dash_is_said_to_be_a_file(ask, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert "in a file named `-`" in ask("backup", "-", "--pool", POOL).stderr
    assert (tmp_path / "-").exists()


def extend(copy, **part):
    """Append a line of keys or jobs, with the trailer that fits."""
    *lines, last = copy.read_text().splitlines(keepends=True)
    lines.append(json.dumps(part) + "\n")
    end = json.loads(last) | {"sha256": sha256("".join(lines).encode()).hexdigest()}
    for count, kind in (("total", "keys"), ("jobs", "jobs")):
        end[count] = end.get(count, 0) + len(part.get(kind, ()))
    copy.write_text("".join([*lines, json.dumps(end), "\n"]))


@pytest.mark.slow
@pytest.mark.parametrize(
    "jobs",
    [
        [["mail", 7, "AGE=", "", [0, 1, 0]]],
        [["mail.dead", -(1 << 62), "AGE=", "", [0, 1, 0]]],
        [["mail", 100 + number, "AGE=", "k" * 4_000, [0, 1, 0]] for number in range(300)],
    ],
    ids=["a job", "a dead letter", "a line of over 1 MiB"],
)
def test_jobs_go_back_into_their_queues(ask, copy, tmp_path, jobs):
    def held():
        return json.loads(ask("backup", str(tmp_path / "again"), "--pool", POOL).stdout)["jobs"]

    before = held()
    extend(copy, jobs=jobs, memory="lost")
    assert f"with 1 keys and {before + len(jobs)} jobs" in ask("restore", str(copy), "--yes").stderr
    assert held() == before + len(jobs)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "complaint"),
    [
        ({"keys": [["pool", f"{POOL}/k", "AGE="]]}, "the backup has an invalid key"),
        ({"keys": [["federation", "/k", "kgCTAZMBoW7EATHA"]]}, "the backup has keys of pool global"),
        ({"jobs": [["mail", "seven", "AGE=", "", [0, 1, 0]]], "memory": ""}, "got `str`"),
        ({"jobs": [["mail", 7, "AGE=", "", [0, 1, 1_000]]], "memory": ""}, "<= 255 (body.jobs[0][4][2])"),
    ],
)
def test_nothing_changes_if_the_last_line_cannot_be_restored(ask, copy, part, complaint):
    extend(copy, **part)
    assert ask("state", "put", "copied", "2", "--scope", "pool").exit_code == 0
    refused = ask("restore", str(copy), "--yes")
    assert refused.exit_code == 1
    assert complaint in refused.stderr
    assert "nothing changed" in refused.stderr
    assert value_of(ask, "copied") == 2


@pytest.mark.slow
def test_nothing_changes_if_the_pool_lacks_the_room(ask, copy, monkeypatch):
    assert ask("state", "delete", "copied", "--scope", "pool").exit_code == 0
    monkeypatch.setattr("mpreg_core.limits.STATE_KEYS_MAX", 0)
    refused = ask("restore", str(copy), "--yes")
    assert f"{POOL} has room for 0 more keys, and the backup needs 1" in refused.stderr


@pytest.mark.slow
def test_nothing_changes_if_a_member_knows_no_restores(ask, copy, monkeypatch):
    monkeypatch.setattr("mpreg_node.builtin.backup.api.BackupApi.others", others_of({"bare": "unable"}))
    assert ask("state", "put", "copied", "2", "--scope", "pool").exit_code == 0
    refused = ask("restore", str(copy), "--yes")
    assert refused.exit_code == 1
    assert "bare would keep newer data: unblock the backup plugin there" in refused.stderr
    assert value_of(ask, "copied") == 2


@pytest.mark.slow
def test_a_restore_says_first_who_is_away_and_that_no_majority_answers(ask, copy, monkeypatch):
    async def has_no_quorum(self, pool):
        return False

    assert "unreachable" not in ask("restore", str(copy)).stderr
    monkeypatch.setattr("mpreg_node.builtin.backup.api.BackupApi._has_quorum", has_no_quorum)
    assert "has no quorum, though all voters respond" in ask("restore", str(copy)).stderr
    monkeypatch.setattr("mpreg_node.builtin.backup.api.BackupApi.others", others_of({"b": "failed", "c": "failed"}))
    told = ask("restore", str(copy)).stderr.splitlines()
    assert told[0] == f"mpreg: {POOL} has no quorum: a majority of its voters is unreachable"
    assert told[1].startswith(
        "mpreg: these members are unreachable: b, c. Data newer than the backup will be lost there"
    )
    assert "Add --yes to confirm" in told[2]
    restored = ask("restore", str(copy), "--yes")
    assert restored.exit_code == 0
    assert "unreachable members restore the backup when they return: b, c" in restored.stderr


@pytest.mark.slow
@pytest.mark.parametrize("after", ["begin", "put", "end"])
def test_a_restore_that_another_one_replaces_says_so(ask, copy, monkeypatch, after):
    def step(node, pool, name, **more):
        answer = real_step(node, pool, name, **more)
        if name == after:
            monkeypatch.setattr(restore, "_step", real_step)
            real_step(node, pool, "end", epoch=real_step(node, pool, "begin")["epoch"] + 1, source="another")
        return answer

    real_step = restore._step
    monkeypatch.setattr(restore, "_step", step)
    replaced = ask("restore", str(copy), "--yes")
    assert (replaced.exit_code, value_of(ask, "mpreg.restored")) == (1, "another")
    assert "a later restore has replaced this one" in replaced.stderr
    assert "again" not in replaced.stderr


@pytest.mark.slow
@pytest.mark.parametrize("after", ["begin", "put", "end"])
def test_a_restore_reports_the_keys_of_a_later_one_that_was_interrupted(ask, copy, monkeypatch, after):
    def step(node, pool, name, **more):
        answer = real_step(node, pool, name, **more)
        if name == after:
            monkeypatch.setattr(restore, "_step", real_step)
            with open_checked(copy) as backup:
                part = next(backup.parts("keys"))
            real_step(node, pool, "put", epoch=real_step(node, pool, "begin")["epoch"], **part)
        return answer

    real_step = restore._step
    monkeypatch.setattr(restore, "_step", step)
    mixed = ask("restore", str(copy), "--yes")
    assert (mixed.exit_code, "a later restore has replaced this one in part" in mixed.stderr) == (1, True)
    assert ask("restore", str(copy), "--yes").exit_code == 0


def others_of(found):
    async def others(self, pool):
        return found

    return others


def test_a_script_has_to_say_that_it_is_sure(ask, copy):
    refused = ask("restore", str(copy))
    assert refused.exit_code == 2
    assert "All newer data is lost. Add --yes to confirm" in refused.stderr


@pytest.mark.slow
def test_the_highest_pool_is_copied_unless_another_is_named(ask, tmp_path):
    assert json.loads(ask("backup", str(tmp_path / "copy")).stdout)["pool"] == "regional:eu"


@pytest.mark.slow
def test_a_copy_that_fails_leaves_the_one_before(ask, copy):
    before = copy.read_bytes()
    assert ask("backup", str(copy), "--pool", "local:other").exit_code == 1
    assert copy.read_bytes() == before
    assert [*copy.parent.iterdir()] == [copy]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "complaint"),
    [
        (lambda text: text.replace('"copied', '"c0pied').replace("/copied", "/c0pied"), "corrupt or truncated"),
        (lambda text: text[: text.rindex("\n", 0, -1) + 1], "corrupt or truncated"),
        (lambda text: text[:-1], "corrupt or truncated"),
        (lambda text: text.replace('"version": 1', '"version": 2', 1), "format version 2"),
        (lambda text: "node: {}\n", "expected a file from `mpreg backup`"),
        (lambda text: "", "corrupt or truncated"),
    ],
)
def test_a_file_that_is_no_whole_copy_changes_nothing(ask, copy, change, complaint):
    copy.write_text(change(copy.read_text()))
    refused = ask("restore", str(copy), "--yes")
    assert refused.exit_code == 1
    assert complaint in refused.stderr


@pytest.mark.slow
def test_a_pool_that_decides_is_left_alone(ask):
    told = ask("recover", "--yes", "--pool", POOL)
    assert (told.exit_code, told.stderr) == (0, f"mpreg: {POOL} has a quorum, so there is nothing to recover\n")


NO_QUORUM = {
    "pool": "global", "decides": False, "voters": {}, "newest_ms": 0, "catch_up": None, "lacks_restored_keys": False,
    "has_vote": True, "can_tell": True,
}  # fmt: skip


@pytest.mark.parametrize(
    ("lack", "text"),
    [
        ({"catch_up": {"done": 51, "total": 2000, "unit": "keys"}}, "it has 51 of 2,000 keys"),
        ({"lacks_restored_keys": True}, "may lack keys of the last restore"),
        ({"has_vote": False}, "may not have caught up"),
    ],
)
def test_an_unfinished_catch_up_is_among_the_losses(cli, canned, lack, text):
    url, _ = canned(200, NO_QUORUM | lack)
    assert text in " ".join(cli("recover", "--pool", "global", "--api", url).stderr.split())


def test_a_node_that_cannot_tell_reports_no_lost_quorum(cli, canned):
    url, asked = canned(200, NO_QUORUM | {"can_tell": False})
    refused = cli("recover", "--pool", "global", "--yes", "--api", url)
    assert (refused.exit_code, len(asked)) == (1, 1)
    assert "cannot tell" in refused.stderr
    assert "has no quorum" not in refused.stderr


def test_losses_are_told_before_anything_happens(cli, canned):
    found = NO_QUORUM | {"voters": {"a": "alive", "b": "lost its disk"}}
    url, asked = canned(200, found)
    refused = cli("recover", "--pool", "global", "--api", url)
    assert refused.exit_code == 2
    assert "Its voters: a (alive), b (lost its disk)." in refused.stderr
    assert [each.path for each in asked] == ["/api/quorum?pool=global"]
