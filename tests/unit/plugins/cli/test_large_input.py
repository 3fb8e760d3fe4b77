"""A command refuses a file that is too large, or of another kind, without reading it."""

import os
import resource
import subprocess
import sys

import pytest

from mpreg_core.text_files import PEM_BYTES_MAX

MEMORY_BYTES_MAX = 500_000_000
BACKUP = b'{"mpreg":"backup","version":1}\n'

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="needs sparse files and RLIMIT_DATA"),
    pytest.mark.slow,
]


@pytest.mark.parametrize(
    ("words", "head", "says"),
    [
        (("request", "pay", "--file", "big"), b"", "big: expected a payload of at most 524288 bytes"),
        (("publish", "news", "--file", "-"), b"", "standard input: expected a payload of at most 131072 bytes"),
        (("restore", "big"), b"", "expected a file from `mpreg backup`"),
        (("restore", "big"), BACKUP, "corrupt or truncated"),
        (("replay", "big"), b"", "expected a recording"),
        (("simulate", "--latency", "big"), b"", "expected at most 16777216 bytes"),
        (("tls", "cert", "create", "--node", "hub", "--dir", "."), b"", "ca.pem: expected a PEM file of at most"),
    ],
    ids=["request", "publish", "restore", "damaged backup", "replay", "latency", "ca"],
)
def test_three_gigabytes_are_refused_with_little_memory(tmp_path, words, head, says):
    (tmp_path / "ca.pem").symlink_to("big")
    with (tmp_path / "big").open("w+b") as big:
        big.write(head)
        big.truncate(3_000_000_000)
        done = subprocess.run(
            [sys.executable, "-m", "mpreg_cli", *words],
            cwd=tmp_path,
            stdin=big,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
            preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX)),
        )
    assert done.returncode
    assert says in done.stderr


@pytest.mark.parametrize("name", ["revoked.pem", "issued.txt"])
def test_a_large_file_of_the_authority_is_refused(tmp_path, name):
    def tls(*words):
        command = [sys.executable, "-m", "mpreg_cli", "tls", *words, "--dir", str(tmp_path)]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)

    assert tls("ca", "create", "--federation", "planet").returncode == 0
    assert tls("cert", "create", "--node", "hub").returncode == 0
    os.truncate(tmp_path / name, PEM_BYTES_MAX + 1)
    assert f"{name}: cannot be read: expected at most" in tls("cert", "revoke", "--node", "hub").stderr
