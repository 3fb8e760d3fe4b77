"""`mpreg join` at a real hub: however far a run has come, the same line works again."""

import sys
from contextlib import closing
from itertools import count
from random import Random

import killed
import pytest
import yaml
from forked_commands import ForkedCommands
from procedures import Operator

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="it needs all loopback addresses"),
]


@pytest.fixture
def operator(tmp_path):
    with closing(ForkedCommands()) as commands:
        yield Operator(tmp_path, Random(1), {}, commands)


@pytest.mark.parametrize("is_prepared", [False, True])
def test_a_join_that_is_killed_ever_later_is_repeated_with_its_token(tmp_path, operator, is_prepared):
    if is_prepared:
        (tmp_path / "hosts/new").mkdir(parents=True)
    operator.init()
    operator.deploy("us-global", "eu-global")
    try:
        operator.start("us-global", "eu-global")
        line = operator.mpreg("invite --region eu --hub-tier regional").stdout.removeprefix("mpreg ")
        line += f" --host {operator.address['us-global']}00 --out hosts/new"
        for step in count(1):
            if not operator.mpreg(line, (0, killed.KILLED), step).returncode:
                break
    finally:
        operator.stop(*operator.processes)
    assert (tmp_path / "us-global.log").read_text().count("as eu-regional, from") > 1
    node = yaml.safe_load((tmp_path / "hosts/new/node.yaml").read_text())["node"]
    assert (node["id"], node.get("stands_by_for")) == ("eu-regional", None)
