"""The worked plugins in `contrib` are outside this project's own environments, so each is tried from its folder."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

CONTRIB = Path(__file__).resolve().parents[2] / "contrib"


@pytest.mark.timeout(300)  # it plays the conformance kit
@pytest.mark.parametrize(
    "name", ["mpreg-balancer-cheapest", "mpreg-balancer-fair-shares", "mpreg-balancer-residency", "mpreg-gossip-ring"]
)
def test_a_plugin_passes_its_own_tests_and_with_them_the_conformance_kit(name):
    folder = CONTRIB / name
    options = ["-q", "-p", "no:cacheprovider", "--rootdir", str(folder), "--timeout", "280"]
    command = [sys.executable, "-m", "pytest", *options, "tests"]
    paths = os.pathsep.join([str(folder), *filter(None, [os.environ.get("PYTHONPATH")])])
    done = subprocess.run(
        command,
        cwd=folder,
        env={**os.environ, "PYTHONPATH": paths},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
