"""The commands of pages that cannot be followed from top to bottom, each with what its page takes for granted."""

import re
import shutil
import tomllib

import pytest
from applications import Application
from reader import ROOT, Reader

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(180)]


def block(page, word):
    """The first block of a page that has this word."""
    blocks = re.findall(r"^```\w+\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.DOTALL | re.MULTILINE)
    return next(it for it in blocks if word in it)


@pytest.fixture
def reader(tmp_path):
    reader = Reader(tmp_path)
    yield reader
    reader.stop()


def start_hub(reader, options=""):
    reader.start(f"mpreg run --node-id hub-1 --hub-tier global --set network.listen_host=127.0.0.1 {options}", "1")


def install(reader, project):
    """Give the reader's commands the entry points of a project, as pip would."""
    declared = tomllib.loads((project / "pyproject.toml").read_text())["project"]
    info = reader.folder / f"{declared['name'].replace('-', '_')}-1.dist-info"
    info.mkdir()
    (info / "METADATA").write_text(f"Name: {declared['name']}\nVersion: 1\n")
    lines = (f"{name} = {module}\n" for name, module in declared["entry-points"]["mpreg.v1"].items())
    (info / "entry_points.txt").write_text("[mpreg.v1]\n" + "".join(lines))
    reader.env["PYTHONPATH"] = f"{reader.folder}:{project}"


def test_the_printed_balancer_is_found_by_its_entry_point(reader):
    for name in ("shortest.py", "pyproject.toml"):
        (reader.folder / name).write_text(block("balancers.md", f"# {name}"))
    install(reader, reader.folder)
    reader.expect(block("balancers.md", "plugins check").split("$ ")[-1], "...shortest:...passed...")


def test_a_policy_selects_the_cheapest_balancer(reader):
    pip, show = block("balancers.md", "plugins show").splitlines()
    install(reader, ROOT / pip.split()[-1])
    start_hub(reader)
    reader.expect(show, "...costs...")
    reader.expect(block("balancers.md", "mpreg.policy/"), "")
    reader.expect("mpreg strategy list", "...render...cheapest...")


def test_a_pool_swaps_its_detector(reader):
    start_hub(reader)
    for command in block("strategies.md", "--shadow").splitlines():
        reader.expect(command.replace("local:hub-1", "global").replace("10m", "1s"), "")
    reader.expect("mpreg strategy list", "...phi...")


@pytest.mark.skipif(not (shutil.which("dig") and shutil.which("curl")), reason="needs dig and curl")
def test_each_listener_leads_to_a_registered_application(reader):
    config = block("any-language.md", "plugins:").replace("{port", "{host: 127.0.0.1, port")
    (reader.folder / "hub.yaml").write_text(reader.here(config))
    reader.env = {name: value for name, value in reader.env.items() if not name.lower().endswith("_proxy")}
    start_hub(reader, "--config hub.yaml")
    register, dig, consul, gateway = block("any-language.md", "dig @").replace("10.0.0.", "127.0.0.").splitlines()
    with Application("the-shop", reader.here("127.0.0.7"), 9000):
        reader.expect(register, "")
        for command in (dig, block("dns.md", "dig @")):
            reader.expect(command, "...IN SRV ... 9000 ...")
        for command in (consul, block("consul.md", "curl")):
            reader.expect(command, "...web-1...")
        for command in (gateway, "env " + block("gateway.md", "curl")):
            reader.expect(command, "...the-shop...")


def test_a_trace_is_simulated_with_and_without_a_setup(reader):
    trace = reader.folder / "requests.csv"
    trace.write_text(block("simulation.md", "arrival,cost"))
    reader.type(block("simulation.md", "--trace") + "...succeeded 100.0 %...")
    trace.write_text("TIMESTAMP,ContextTokens,GeneratedTokens\n" + "".join(f"{at},500,50\n" for at in range(20)))
    (reader.folder / "setup.yaml").write_text(block("simulation.md", "columns:"))
    reader.type(block("simulation.md", "--setup"))
    assert (reader.folder / "report/report.html").exists()


def test_a_federation_is_simulated_with_the_printed_latencies(reader):
    (reader.folder / "rtt.csv").write_text(block("simulation.md", "from,"))
    reader.type(block("simulation.md", "--latency") + "...stretch...")
