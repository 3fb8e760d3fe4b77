"""What `tox -e audit` says of licences, and what it does without its database."""

from importlib import import_module
from pathlib import Path
from subprocess import CompletedProcess

import pytest


@pytest.fixture
def audit(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).resolve().parents[2] / "contrib/tools")
    return import_module("audit")


def part(*licences, name="a"):
    return {"name": name, "version": "1", "licenses": licences}


@pytest.mark.parametrize(
    ("component", "refused"),
    [
        (part({"license": {"id": "MIT"}}), False),
        (part({"license": {"id": "GPL-3.0-only"}}), True),
        (part({"expression": "MIT OR GPL-3.0-only"}), False),
        (part({"expression": "MIT AND GPL-3.0-only"}), True),
        (part({"license": {"name": "License :: OSI Approved :: BSD License"}}), False),
        (part({"license": {"name": "Ours"}}), True),
        (part({"license": {"id": "MIT"}}, {"license": {"name": "License :: DFSG approved"}}), False),
        (part(), True),
        (part(name="protobuf"), False),
    ],
)
def test_a_licence_is_allowed_or_refused(audit, component, refused):
    assert bool(audit.not_allowed({"components": [component]})) is refused


@pytest.mark.parametrize(
    ("code", "error", "fine"),
    [(0, "", True), (1, "ConnectionError: no name", True), (1, "Found 1 vulnerability", False)],
)
def test_a_known_hole_fails_the_audit_and_a_missing_database_does_not(
    audit, monkeypatch, tmp_path, capsys, code, error, fine
):
    (tmp_path / "lib/python3.11/site-packages").mkdir(parents=True)
    monkeypatch.setattr(audit.subprocess, "run", lambda command, **_: CompletedProcess(command, code, "", error))
    assert audit.holes(tmp_path / "bin/python") is fine
    assert ("skipped" in capsys.readouterr().out) is ("Connection" in error)
