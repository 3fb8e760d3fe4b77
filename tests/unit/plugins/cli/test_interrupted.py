"""Each command that writes the operator's files is killed at each of its steps. Running it again works."""

import subprocess
import sys
from pathlib import Path

import killed
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

CA, CERT = "tls ca create --dir ca", "tls cert create --node a --dir ca --out a"
HOSTS = "regions: {us: [10.0.1.1], eu: [10.0.2.1], ap: [10.0.3.1]}"


def whole_files(folder):
    """Return the names of all files. Each has content, and each key belongs to its certificate."""
    files = [it for it in folder.rglob("*") if it.is_file()]
    for key in (it for it in files if it.suffix == ".key"):
        certificate = x509.load_pem_x509_certificate(key.with_suffix(".pem").read_bytes())
        assert certificate.public_key() == load_pem_private_key(key.read_bytes(), None).public_key()
    assert [it for it in files if not it.stat().st_size] == []
    return sorted(str(it.relative_to(folder)) for it in files)


@pytest.mark.parametrize(
    ("before", "words"),
    [
        ((), CA),
        ((CA,), CERT),
        ((CA, CERT), "tls cert renew a/a.pem --dir ca"),
        ((CA, CERT), "tls cert revoke --node a --dir ca"),
        ((), "init hosts.yaml"),
        ((Path("federation/ca"), Path("federation/us-global")), "init hosts.yaml"),
    ],
)
def test_a_killed_command_can_be_repeated(cli, tmp_path, monkeypatch, before, words):
    (start := tmp_path / "run").mkdir()
    monkeypatch.chdir(start)
    Path("hosts.yaml").write_text(HOSTS)
    for earlier in before:
        if isinstance(earlier, Path):
            earlier.mkdir(parents=True)
        else:
            assert cli(*earlier.split()).exit_code == 0
    subprocess.run([sys.executable, killed.__file__, start, *words.split()], check=True, capture_output=True)
    assert cli(*words.split()).exit_code == 0
    expected, folders = whole_files(start), sorted(tmp_path.glob("run-*"))
    assert len(folders) >= 3
    for folder in folders:
        monkeypatch.chdir(folder)
        again = cli(*words.split())
        assert (again.exit_code, whole_files(folder)) == (0, expected), (folder.name, again.stderr)
        assert "kept" not in again.stderr


def test_a_key_that_no_killed_command_has_left_is_not_overwritten(cli, tmp_path):
    (tmp_path / "ca.key").write_text("mine")
    assert "ca.key: file exists" in cli("tls", "ca", "create", "--dir", str(tmp_path)).stderr
    assert [(it.name, it.read_text()) for it in tmp_path.iterdir()] == [("ca.key", "mine")]
