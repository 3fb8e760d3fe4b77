"""`mpreg doctor` between real processes: it predicts the cost of a loss, and then names the loss."""

import json

import pytest

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(240)]

REGIONS = {"a": "us", "b": "us", "c": "eu"}


def test_a_small_federation_is_told_what_a_region_costs_and_then_loses_it(tools, tmp_path):
    ports, nodes = {name: tools.free_ports() for name in REGIONS}, {}
    for name, region in REGIONS.items():
        seeds = [f"127.0.0.1:{ports[other]['membership_port']}" for other in REGIONS if other != name]
        config = {
            "node": {"id": name, "region": region, "hub_tier": "global"},
            "network": {"listen_host": "127.0.0.1"},
            "federation": {"seeds": seeds, "bootstrap_expect": 3},
        }
        nodes[name] = tools.node(tmp_path, config, ports=ports[name]).start()
    c = nodes["c"]

    def doctor(*more):
        return tools.mpreg("doctor", "--api", c.address("listen_port"), *more)

    def causes():
        return [(it["kind"], it["severity"]) for it in c.get("/api/doctor")["findings"] if "cause" not in it]

    tools.until(c.answers, 60, "c runs")
    tools.until(lambda: c.get("/api/doctor/tolerance")["tolerated"] == {"node": 1, "region": 0}, 60, "all vote")
    tools.until(lambda: not causes(), 60, "nothing is wrong")
    code, out, _ = doctor("--output", "table")
    assert (code, "Without region us: no quorum in global." in out) == (0, True), out
    code, out, _ = doctor("--without", "a", "--output", "json")
    assert (code, [(it["name"], it["pools"]) for it in json.loads(out)["losses"]]) == (0, [("a", [])])
    code, _, error = doctor("--without", "usa")
    assert (code, "did you mean 'us'?" in error) == (1, True), error

    nodes["a"].kill()
    nodes["b"].kill()
    tools.until(lambda: causes()[:1] == [("partition", "critical")], 60, lambda: str(causes()))
    code, out, _ = doctor("--output", "table")
    assert (code, "Symptom: on this side, pool global" in out) == (1, True), out
