"""The same calls go to two Consul agents and to two mpreg nodes. After each step, their answers must agree.

`MPREG_SEEDS=50` runs more seeds, and `MPREG_FIRST_SEED=$RANDOM` other ones. A failure lists the calls that led to it.
"""

import os
import shutil
import sys
from contextlib import ExitStack

import hypothesis
import pytest
from certificates import Files
from differential.agents import ConsulAgent, MpregAgent
from differential.answers import allow
from differential.checked import POLLED, Checked
from differential.machine import PROXY_TAGS, Discovery
from differential.pair import Pair
from hypothesis.stateful import run_state_machine_as_test
from seeds import seeds

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has more loopback addresses than one"),
    pytest.mark.skipif(shutil.which("consul") is None, reason="consul is not installed (conda-forge)"),
]

FIRST_SEED = int(os.environ.get("MPREG_FIRST_SEED", "0"))
PASSING = {"TTL": "1h", "Status": "passing"}


@pytest.fixture(scope="module")
def machine(module_tools, tmp_path_factory):
    """Returns a new state machine, with nothing registered."""
    directory = tmp_path_factory.mktemp("differential")
    server, hub = ConsulAgent("hub", directory), MpregAgent("hub", directory, module_tools)
    consul = {"hub": server, "machine": ConsulAgent("machine", directory, server)}
    pair = Pair(consul, {"hub": hub, "machine": MpregAgent("machine", directory, module_tools, hub)})
    with ExitStack() as stack:
        checked = stack.enter_context(Checked(*Files(directory / "tls").node()))
        for agent in consul.values():
            stack.callback(agent.kill)
        yield lambda: Discovery(pair, checked)


@pytest.mark.parametrize("seed", [FIRST_SEED + it for it in seeds(2, 30)])
def test_random_calls_get_the_same_answers(machine, seed):
    settings = hypothesis.settings(
        max_examples=2, stateful_step_count=25, database=None, phases=[hypothesis.Phase.generate]
    )
    run_state_machine_as_test(hypothesis.seed(seed)(lambda: machine()), settings=settings)


def test_each_kind_of_check_gets_the_same_status(machine):
    it = machine()
    it.register("machine", "web-1", {}, list(POLLED))
    it.deregister(0)
    it.cross_thresholds("machine", 2, 2, (200, 200, 500, 500))
    it.expire_ttl("hub")


def test_a_full_catalog_is_the_same_through_a_death_and_a_restart(machine):
    it = machine()
    it.register("machine", "web-1", {"Tags": ["primary", "v=2", *PROXY_TAGS], "Meta": {"team": "pay"}}, [PASSING])
    it.add_check(0, {"TTL": "1h", "Status": "warning"})
    it.register_again(0, {"Tags": ["primary", "v=2"], "Weights": {"Passing": 5, "Warning": 2}}, [], replace=False)
    it.register("machine", "db-1", {}, [])
    it.register("hub", "web:2", {"Address": "127.64.1.1"}, [PASSING, "ok"])
    it.register_what_is_refused("hub", {"Connect": {"SidecarService": {}}})
    it.add_node_check("machine", PASSING)
    it.catalog_register("machine", "ext-1", "web", {}, {"own": "passing", "node": "passing"})
    it.maintenance(0, of_node=False, query="true")
    it.override_tags("machine", ["primary"])
    it.read_everything("machine")
    it.machine_dies()
    it.read_everything("hub")
    it.machine_returns()
    it.restart("hub")


def test_a_change_that_an_answer_does_not_show_wakes_the_same_queries(machine):
    it = machine()
    it.register("hub", "web-1", {"Tags": ["primary"]}, [PASSING])
    it.register("machine", "web:2", {}, [{"TTL": "1h"}])
    it.register("hub", "web-1", {"Tags": ["primary"], "Meta": {"team": "pay"}}, [PASSING])
    it.update_ttl(1, "critical", "fine", has_body=True)
    it.register("machine", "db-1", {}, [PASSING])
    it.deregister(2)
    it.deregister(0)


def test_a_difference_needs_a_row_in_the_manual():
    with pytest.raises(AssertionError, match="allows no difference in 'Weights'"):
        allow("Weights")
