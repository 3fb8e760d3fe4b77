"""`mpreg doctor` between real processes: it predicts the cost of a loss, and then names the loss."""

import json

import pytest

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(240)]

REGIONS = {"a": "us", "b": "us", "c": "eu"}


def three_hubs(tools, tmp_path):
    ports, nodes = {name: tools.free_ports() for name in REGIONS}, {}
    for name, region in REGIONS.items():
        seeds = [f"127.0.0.1:{ports[other]['membership_port']}" for other in REGIONS if other != name]
        config = {
            "node": {"id": name, "region": region, "hub_tier": "global"},
            "network": {"listen_host": "127.0.0.1"},
            "federation": {"seeds": seeds, "bootstrap_expect": 3},
        }
        nodes[name] = tools.node(tmp_path, config, ports=ports[name]).start()
    return nodes


def test_a_small_federation_is_told_what_a_region_costs_and_then_loses_it(tools, tmp_path):
    nodes = three_hubs(tools, tmp_path)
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


def test_a_hub_that_is_shut_down_is_reported_until_it_is_removed(tools, tmp_path):
    a, _, c = three_hubs(tools, tmp_path).values()

    def found():
        return {(it["kind"], it["where"]) for it in c.get("/api/doctor")["findings"]}

    tools.until(c.answers, 60, "c runs")
    tools.until(lambda: c.get("/api/doctor/tolerance")["tolerated"].get("node") == 1, 60, "all vote")
    a.process.terminate()
    tools.until(lambda: found() == {("missing_hub", "a"), ("quorum_at_risk", "global")}, 60, "a is missed")
    assert c.metric("mpreg_hub_missing") == 1
    tools.mpreg("force-leave", "a", "--api", c.address("listen_port"))
    tools.until(lambda: not found(), 60, "nothing is wrong")
    assert c.metric("mpreg_hub_missing") == 0
