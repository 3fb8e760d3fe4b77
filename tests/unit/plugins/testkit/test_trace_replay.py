"""A generated trace through the ideal queue, through simulated nodes, and through the command."""

import json
import re
from pathlib import Path
from random import Random

import pytest
import typer
from typer.testing import CliRunner

from mpreg_testkit import installed_parts
from mpreg_testkit.commands.simulate import command
from mpreg_testkit.installed import installed_features
from mpreg_testkit.traces.ideal import ideal_queue
from mpreg_testkit.traces.model import Request
from mpreg_testkit.traces.replay import UNUSED_FEATURES, Replay
from mpreg_testkit.traces.setup import InstanceGroup, Setup

MANUAL = Path(__file__).parents[4] / "docs" / "simulation.md"
ONE_SLOT = InstanceGroup(slots=1)


def request(arrival_s, cost_s, **more):
    return Request(arrival_s, cost_s, cost_s, "main")._replace(**more)


def ideal(requests, *groups):
    return ideal_queue(requests, Setup(instances=groups).each_instance(), 10.0)


def replayed(requests, *groups, **more):
    return Replay(requests, Setup(instances=groups, timeout=10.0, **more), installed_parts()).play()


def ends(results):
    return [it.error or round(it.latency_s, 2) for it in results]


def test_the_ideal_queue_takes_the_fastest_free_slot_and_then_the_first_that_frees():
    assert ends(ideal([request(0, 1)] * 3, InstanceGroup(slots=1, speed=0.25), ONE_SLOT)) == [1, 4, 2]


def test_the_ideal_queue_serves_by_priority_and_refuses_after_a_long_wait():
    requests = [request(0, 3), request(1, 1), request(2, 3, priority=1)]
    assert ends(ideal(requests, ONE_SLOT)) == [3, "overloaded", 4]


@pytest.mark.parametrize("run", [ideal, replayed])
def test_a_hidden_limit_queues_and_a_timeout_frees_the_slot(run):
    assert ends(run([request(0, 60), request(9, 1)], InstanceGroup(slots=1, declared=False))) == ["timeout", 2]


@pytest.mark.slow
def test_latency_has_the_round_trip_and_ends_at_the_first_item():
    far = InstanceGroup(region="eu", speed=2)
    assert ends(replayed([request(0, 4, first_item_s=1)], far, callers=("main",), round_trip=0.1)) == [0.6]


@pytest.mark.slow
def test_keys_tags_and_the_policy_reach_the_nodes():
    groups = InstanceGroup(count=9), InstanceGroup(count=3, hub=3, tags={"v": "2"})
    policy = {"split": [{"tags": {"v": "2"}, "percent": 100}]}
    results = replayed([request(at, 0.1, key="ann") for at in range(9)], *groups, policy=policy)
    assert len({it.instance.id for it in results}) == 1
    assert results[0].instance.tags == {"v": "2"}


@pytest.mark.slow
def test_a_higher_priority_leaves_the_queue_first():
    assert ends(replayed([request(0, 1), request(0.2, 1), request(0.5, 1, priority=1)], ONE_SLOT)) == [1, 2.8, 1.5]


@pytest.mark.slow
def test_the_unused_features_exist_and_change_no_result(monkeypatch):
    assert set(UNUSED_FEATURES) <= {it.name for it in installed_features()}
    inputs = [request(0, 3), request(1, 1), request(1.5, 1)], ONE_SLOT, InstanceGroup(region="eu", slots=1)
    without = ends(replayed(*inputs))
    monkeypatch.setattr("mpreg_testkit.traces.replay.UNUSED_FEATURES", ())
    assert ends(replayed(*inputs)) == pytest.approx(without, abs=0.011)


@pytest.fixture
def simulate(tmp_path, monkeypatch):
    """Runs the command beside a trace, and the setup file of the manual."""
    monkeypatch.chdir(tmp_path)
    rng, app = Random(1), typer.Typer()
    rows = (f"{at},{at},{rng.random()},{rng.randrange(2000)},{rng.randrange(1, 400)}\n" for at in range(60))
    Path("t.csv").write_text("TIMESTAMP,arrival,cost,ContextTokens,GeneratedTokens\n" + "".join(rows))
    Path("s.yaml").write_text(re.search(r"```yaml\n(.*?)```", MANUAL.read_text(), re.DOTALL)[1])
    app.command()(command)
    return lambda words: CliRunner().invoke(app, words, catch_exceptions=False)


@pytest.mark.slow
def test_a_trace_needs_no_setup(simulate):
    assert json.loads(simulate("--trace t.csv").stdout)["runs"][0]["requests_answered"] == 60


@pytest.mark.slow
def test_a_comparison_has_one_table_and_a_report_that_can_be_reproduced(simulate):
    done = simulate("--trace t.csv --setup s.yaml --load 85% --compare graph --report r --output table")
    assert re.search(r"as configured +graph +difference +ideal queue\nsucceeded +100.0 %", done.stdout)
    figures = json.loads(Path("r/figures.json").read_text())
    assert figures["load"] == 0.85
    assert 0 < figures["runs"][0]["left_region_share"] < 1
    assert "<polyline" in Path("r/report.html").read_text()
    assert json.loads(simulate(figures["again"].removeprefix("mpreg simulate ")).stdout)["runs"] == figures["runs"]


@pytest.mark.slow
def test_a_missing_balancer_is_not_replaced_in_silence(simulate):
    Path("s.yaml").write_text("policy: {balancer: absent}")
    done = simulate("--trace t.csv --setup s.yaml")
    assert (bool(done.exit_code), done.stdout, "absent" in done.stderr) == (True, "", True)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--load 1", "add --trace FILE"),
        ("--trace t.csv --load 85", "such as 85% or 0.85"),
        ("--trace t.csv --shape 1x1x1", "expected no shape"),
        ("--trace t.csv --faults crash", "expected no faults"),
        ("--trace missing.csv", "cannot read the trace"),
    ],
)
def test_wrong_use_is_explained(simulate, words, message):
    done = simulate(words)
    assert (done.exit_code, message in done.stderr) == (2, True)


@pytest.mark.parametrize("trace", ["", "--trace t.csv"])
@pytest.mark.parametrize("flag", ["--plugins", "--compare"])
def test_a_misspelt_strategy_is_reported_with_its_flag(simulate, trace, flag):
    done = simulate(f"{trace} {flag} balancer=neerest")
    assert (done.exit_code, f"{flag} balancer=neerest: unknown balancer" in done.stderr) == (78, True)


@pytest.mark.parametrize(
    ("setup", "trace"),
    [
        ('"\\e[2J\\nx": 1', ""),
        ('columns: {cost: "\\e[2J"}', "arrival,\x1b[2J\n1,x"),
        ('columns: {cost: "\\e[2J"}\ncallers: [us]', "arrival,\x1b[2J\n1,-\n1e9,1\n0,1"),
        ("", "arrival,cost\n1,\x1b[2J"),
        ("", '{"\\u001b[2J": 1}'),
    ],
)
def test_an_error_escapes_the_text_of_a_file(simulate, setup, trace):
    Path("s.yaml").write_text(setup)
    Path("t.csv").write_text(trace)
    done = simulate("--trace t.csv --setup s.yaml")
    assert (done.exit_code, "\\x1b[2J" in done.stderr) == (2, True)
    assert all(it.isprintable() and it.startswith(("mpreg: ", "warning: ")) for it in done.stderr.splitlines())
