"""`mpreg run` imports what the node's configuration needs, and no more: many nodes may start at once on few cores."""

import re
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

CONFIG = """
node: {id: quick, region: here, hub_tier: global}
network:
  {listen_host: 127.0.0.1, listen_port: 0, gossip_port: 0, membership_port: 0, consensus_port: 0, routing_port: 0}
monitoring: {metrics_port: 0}
"""

NOT_NEEDED = {
    "pydantic": "typer converts values with it; `cli.options.AsGiven` spares the texts",
    "rich": "tables of other verbs",
    "httpx2": "the HTTP client of other verbs and of checks",
    "joserfc": "tokens, if authentication is configured",
    "cryptography": "`mpreg tls`",
    "opentelemetry": "traces, if they are configured",
    "trio": "the other backend",
    "hypercorn": "the HTTP server of the other backend",
    "rustworkx": "the router `graph`",
    "numpy": "the router `graph`",
    "mpreg_routing_graph.machine": "not chosen",
    "mpreg_consensus_raft.machine": "not chosen",
    "mpreg_detector_phi.machine": "not chosen",
    "mpreg_gossip_plumtree.machine": "not chosen",
    "mpreg_client.client": "programs that are no node",
    "mpreg.demo": "`mpreg demo`",
    "mpreg_testkit.sim": "`mpreg simulate`",
    "mpreg_testkit.conformance": "`mpreg plugins check`",
}
"""Module -> who needs it, or why this node does not."""


@pytest.fixture(scope="module")
def printed(tmp_path_factory):
    """What a node prints until it ends, and which modules it imports."""
    file = tmp_path_factory.mktemp("quick") / "node.yaml"
    file.write_text(CONFIG)
    command = [sys.executable, "-X", "importtime", "-m", "mpreg_cli", "run", "--config", str(file)]
    lines = []
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        for line in process.stderr:
            lines.append(line)
            if "listens" in line:
                process.terminate()
    assert process.returncode == 0
    return lines


@pytest.fixture(scope="module")
def imported(printed):
    return {found[1] for line in printed if (found := re.match(r"import time: .*\| +(\S+)$", line))}


def test_a_hub_says_where_its_data_is(printed):
    (line,) = [line for line in printed if "its data is in" in line]
    assert "/mpreg/quick" in line


def test_a_node_imports_the_strategies_that_it_runs(imported):
    chosen = {"mpreg_detector_swim.machine", "mpreg_gossip_epidemic.machine", "mpreg_routing_hub.machine"}
    assert chosen <= imported


@pytest.mark.parametrize("module", NOT_NEEDED)
def test_a_node_with_the_default_strategies_does_not_import(imported, module):
    assert not [name for name in imported if f"{name}.".startswith(f"{module}.")], NOT_NEEDED[module]
