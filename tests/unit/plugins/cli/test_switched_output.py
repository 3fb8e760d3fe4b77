"""`MPREG_COMPAT` gives a script the output of 0.3.0."""

import subprocess
import sys

import pytest
from switches import switched

pytestmark = pytest.mark.slow


def test_an_unknown_switch_is_a_usage_error(monkeypatch):
    monkeypatch.setenv("MPREG_COMPAT", "colour")
    done = subprocess.run([sys.executable, "-m", "mpreg_cli", "status", "--help"], capture_output=True, check=False)
    assert (done.returncode, done.stderr.count(b"\n"), b"MPREG_COMPAT" in done.stderr) == (2, 1, True)


def test_each_side_of_a_comparison_has_its_summary(cli):
    command = "simulate --shape 1x1x1x1 --duration 1 --faults none --compare raft --output table"
    with switched("separate-summaries"):
        assert sum(it.strip().startswith("result") for it in cli(*command.split()).stdout.splitlines()) == 2


def test_an_instance_is_labelled_cluster(cli, api):
    cli("instances", "register", "shop", "--service", "pay", "--api", api)
    with switched("cluster-labels"):
        assert "CLUSTER" in cli("discover", "pay", "--output", "table", "--api", api).stdout
        assert "cluster shop" in cli("topology", "--output", "table", "--api", api).stdout
