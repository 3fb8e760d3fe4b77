"""The blocks of the first deployment guide work as printed, but for hosts and paths: `stage` says what stands in."""

import logging
import os
import re
import shutil
import signal
import time
from pathlib import Path

import anyio
import httpx2
import pytest
import yaml
from certificates import files
from stage import GLOBAL, LOCAL, REGIONAL, Stage, answers_in, blocks_of, program

from mpreg.production import ProductionConfig, ProductionNode
from mpreg_node import tokens_of

pytestmark = pytest.mark.slow

__all__ = ["files"]

PAGE = {}
for block in blocks_of((Path(__file__).parent / "first_guide.md").read_text()):
    PAGE.setdefault(block.heading, block)


def text(heading):
    return PAGE[heading].text


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    """The three tiers, started by the guide's own commands and configuration."""
    stage = Stage(tmp_path_factory.mktemp("guide"))
    try:
        config = text("2. Configuration")
        stage.write("path/to/global-hub.yaml", config)
        stage.write("production.yaml", config)
        stage.write("path/to/regional-hub.yaml", config, node={"id": REGIONAL, "hub_tier": "regional"})
        local = {"id": LOCAL[1], "hub_tier": "local", "parent_hub": REGIONAL}
        stage.write("path/to/local-hub.yaml", config, node=local)
        for node in LOCAL:
            stage.write(f"etc/mpreg/{node}.yaml", config, node=local | {"id": node})
            stage.unit(node, f"ExecStart=python -m mpreg.production.start_node --config /etc/mpreg/{node}.yaml")
        stage.write("etc/mpreg/production.yaml", config, node=local)
        stage.start(text("Global Hub Deployment"), GLOBAL)
        stage.start(text("Regional Hub Deployment"), REGIONAL)
        stage.start(text("Local Hub Deployment"), LOCAL[1])
        (stage.root / "var/log/mpreg/node.log").symlink_to(f"{REGIONAL}.log")
        yield stage
    finally:
        stage.close()


@pytest.mark.parametrize("heading", ["Python Environment", "1. Clone and Setup", "3. Environment Variables"])
def test_what_goes_before(stage, heading):
    stage.run(text(heading))


def test_the_start_script_starts_a_node_and_tells_its_pid(stage):
    (stage.root / "start.sh").write_text(stage.here(text("Starting a Production Node")))
    both = [f"MPREG_NETWORK__LISTEN_HOST={stage.hosts[node]} bash start.sh {node}" for node in (LOCAL[0], LOCAL[2])]
    printed = stage.run(f"{both[0]} & {both[1]}; wait")
    for node in (LOCAL[0], LOCAL[2]):
        assert f"Node {node} started successfully\n" in printed
        stage.until_healthy(node)
    assert len(re.findall(r"^PID: \d+", printed, re.MULTILINE)) == 2


@pytest.mark.parametrize(
    "heading",
    ["1. Node Discovery Problems", "2. Gossip Protocol Issues", "3. Consensus Problems", "Debugging Commands"],
)
def test_troubleshooting(stage, heading):
    printed = stage.run(text(heading))
    answers = answers_in(printed)
    assert len(answers) >= text(heading).count("http://localhost:8080")
    assert not [answer for answer in answers if "error" in answer]
    print(printed)


def test_a_rolling_update_restarts_each_node(stage):
    (stage.root / "tmp/mpreg-v2.0.0").write_text("")
    printed = stage.run(text("Rolling Updates"))
    assert printed.endswith("Node local-hub-003 updated successfully\nRolling update completed\n")


@pytest.fixture
def anyio_backend():
    return "asyncio"


PYTHON = [heading for heading, block in PAGE.items() if block.language == "python"]


@pytest.mark.anyio
@pytest.mark.parametrize("heading", PYTHON)
async def test_python(stage, heading):
    async with program(stage, os=os, logger=logging.getLogger("example")) as play:
        made = play(text(heading))
        if heading == "Graceful Shutdown":
            made["GracefulShutdown"](made["node"])
            os.kill(os.getpid(), signal.SIGTERM)
            with anyio.fail_after(20):
                await made["node"].stopped()


@pytest.mark.anyio
async def test_the_security_section_starts_a_node_that_asks_for_tokens(stage, files):
    cert, key = files.node("secured")
    for source, name in ((cert, "cert.pem"), (key, "key.pem"), (files.ca, "ca.pem")):
        shutil.copy(source, stage.root / "path/to" / name)
    own = {"node": {"id": "secured", "hub_tier": "global"}, "network": {"listen_host": stage.spare}}
    own["federation"] = {"peers": {}}  # it is a federation of its own
    file = stage.write("security.yaml", text("Security Configuration"), **own)
    async with ProductionNode(ProductionConfig(config_path=str(file))) as node, httpx2.AsyncClient() as client:
        assert (await client.get(f"http://{stage.spare}:8080/api/status")).status_code == 401
        token = tokens_of(node.config.load()).issue("ann", "federation_operator", int(time.time()), 60)
        headers = {"authorization": f"Bearer {token}"}
        assert (await client.get(f"http://{stage.spare}:8080/api/status", headers=headers)).status_code == 200


def test_the_firewall_lets_the_nodes_ports_through():
    network = yaml.safe_load(text("2. Configuration"))["network"]
    rules = yaml.safe_load(text("Network Security"))["firewall_rules"]
    assert {rule["port"] for rule in rules} <= set(network.values())
