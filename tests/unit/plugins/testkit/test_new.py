"""`mpreg plugins new`: what it makes conforms, is found by its entry point, and does not overwrite anybody's work."""

import subprocess
import sys

import pytest

from mpreg_testkit.commands.new import TEMPLATES

CHECKS = ("purity", "effects", "wire", "options", "snapshot", "hostile input", "requests arrive", "items reach all")
MPREG = [sys.executable, "-m", "mpreg_cli"]


def mpreg(*args, path=""):
    env = {"PYTHONPATH": str(path), "PATH": ""}
    return subprocess.run([*MPREG, *args], capture_output=True, text=True, check=False, env=env, timeout=120)


@pytest.mark.slow
@pytest.mark.parametrize("family", TEMPLATES)
def test_the_project_of_each_family_conforms(tmp_path, family):
    folder = tmp_path / "mpreg-mine"
    done = mpreg("plugins", "new", str(folder), "--family", family)
    assert done.returncode == 0, done.stderr
    assert "mpreg plugins check mpreg-mine" in done.stdout
    found = {str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file()}
    package = {f"mpreg_mine/{name}.py" for name in ("__init__", "options", "messages", "machine", "plugin")}
    if not (has_protocol := TEMPLATES[family].has_protocol):
        package.remove("mpreg_mine/messages.py")
    assert found == package | {
        "mpreg_mine/py.typed", "pyproject.toml", "README.md", "tox.ini", "tests/test_conformance.py",
    }  # fmt: skip
    made = folder / "mpreg_mine-0.1.0.dist-info"  # as an installer would leave it
    made.mkdir()
    (made / "METADATA").write_text("Metadata-Version: 2.1\nName: mpreg-mine\nVersion: 0.1.0\n")
    (made / "entry_points.txt").write_text("[mpreg.v1]\nmine = mpreg_mine.plugin\n")
    shown = mpreg("plugins", "show", "mine", "--output", "json", path=folder)
    assert shown.returncode == 0, shown.stderr
    code = "from mpreg_testkit import check_strategy as c; from mpreg_mine.plugin import SPEC as S; r = c(S, only={})"
    command = [
        sys.executable,
        "-c",
        f"{code.format(CHECKS if has_protocol else ())}; print(r); raise SystemExit(not r.passed)",
    ]
    env = {"PYTHONPATH": str(folder), "PATH": ""}
    checked = subprocess.run(command, capture_output=True, text=True, check=False, env=env, timeout=120)
    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_the_folder_that_one_is_in_gives_the_name(cli, tmp_path, monkeypatch):
    (tmp_path / "mpreg-here").mkdir()
    monkeypatch.chdir(tmp_path / "mpreg-here")
    done = cli("plugins", "new", ".")
    assert "a failure_detector strategy 'here'" in done.stdout, done.stderr


@pytest.mark.slow_except_first
@pytest.mark.parametrize(
    ("args", "code", "words"),
    [
        (("new", "--family", "gosip"), 2, "did you mean 'gossip'?, got 'gosip'"),
        (("new", "--family", "transport"), 2, "Copy plugins/mpreg-transport-tcp of mpreg's repository"),
        (("new", "--name", "My-Name"), 2, "expected lower-case letters, digits and _"),
        (("new", "--name", "swim"), 2, "mpreg-detector-swim has a failure_detector strategy swim: choose another name"),
        (
            ("new", "--name", "node_id"),
            2,
            "its class would be called NodeId, which clashes with a name that it imports",
        ),
        (("new", "--name", "struct"), 2, "its class would be called Struct, which clashes with a name that it imports"),
        (("full",), 1, "already exists"),
        (("full/mine.txt/new",), 1, "cannot be written: Not a directory"),
    ],
)
def test_what_cannot_be_made_is_told_and_nothing_is_written(cli, tmp_path, args, code, words):
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "mine.txt").write_text("mine")
    done = cli("plugins", "new", str(tmp_path / args[0]), *args[1:])
    assert done.exit_code == code
    assert words in done.stderr
    assert [path.name for path in tmp_path.rglob("*") if path.is_file()] == ["mine.txt"]
