"""The manual's procedures in a random order, each with what the earlier ones have left. Commands are killed halfway.

`MPREG_SEEDS=20 pytest tests/integration/test_procedures.py` plays more orders.
"""

import sys
from contextlib import closing
from random import Random

import pytest
from forked_commands import ForkedCommands
from procedures import PROCEDURES, Operator
from releases import RELEASES, install
from seeds import seeds

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(sys.platform != "linux", reason="it needs all loopback addresses"),
]


@pytest.fixture(scope="module")
def releases(tmp_path_factory):
    return [install(commit, tmp_path_factory.mktemp(commit)) for commit in RELEASES]


@pytest.fixture(scope="module")
def commands():
    with closing(ForkedCommands()) as made:
        yield made


@pytest.mark.parametrize("seed", seeds(1, 5))
def test_each_procedure_works_after_the_others(tmp_path, releases, commands, seed):
    operator = Operator(tmp_path, rng := Random(seed), releases, commands)
    try:
        operator.begin()
        for name in rng.sample(PROCEDURES, len(PROCEDURES)):
            print(name, flush=True)
            getattr(operator, name)()
            operator.check()
    finally:
        operator.stop(*operator.processes)
