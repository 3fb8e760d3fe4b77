"""A pool changes from each shipped engine to each other one, while members write and things go wrong."""

from itertools import permutations

import pytest
from seeds import seeds

from mpreg_node.plugins.discovery import load_plugins
from mpreg_testkit import Subject
from mpreg_testkit.conformance.handover_checks import change

ENGINES = {
    strategy.spec.name: Subject(strategy.spec, strategy.spec.options())
    for strategy in load_plugins().strategies.values()
    if strategy.spec.family == "consensus"
}


@pytest.mark.slow_except_first
@pytest.mark.parametrize("seed", [1 + seed for seed in seeds(1, 100)])
@pytest.mark.parametrize(("old", "new"), list(permutations(sorted(ENGINES), 2)))
def test_nothing_is_lost(old, new, seed):
    change(ENGINES[old], ENGINES[new].parts().consensus, seed)
