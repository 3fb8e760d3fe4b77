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
from mpreg_testkit.traces.setup import Columns, InstanceGroup, Setup

MANUAL = Path(__file__).parents[4] / "docs" / "simulation.md"
ONE_SLOT = InstanceGroup(slots=1)


def request(arrival_s, cost_s, **more):
    return Request(arrival_s, cost_s, cost_s, "main")._replace(**more)


def prompt(arrival_s, *blocks):
    """Each block takes a second."""
    return request(arrival_s, len(blocks), prefixes=blocks, prefill_s=len(blocks))


def setup_of(groups, **more):
    return Setup(columns=Columns(prefixes="blocks", prefill="blocks"), instances=groups, timeout=10.0, **more)


def ideal(requests, *groups):
    return ideal_queue(requests, setup_of(groups).each_instance(), 10.0)


def replayed(requests, *groups, gateway=False, **more):
    return Replay(requests, setup_of(groups, gateway=gateway, **more), installed_parts()).play()


def streamed(requests, *groups, **more):
    return replayed(requests, *groups, gateway=True, **more)


def ends(results):
    return [it.error or round(it.latency_s, 2) for it in results]


def test_the_ideal_queue_takes_the_fastest_free_slot_and_then_the_first_that_frees():
    assert ends(ideal([request(0, 1)] * 3, InstanceGroup(slots=1, speed=0.25), ONE_SLOT)) == [1, 4, 2]


def test_the_ideal_queue_serves_by_priority():
    assert ends(ideal([request(0, 3), request(1, 1), request(2, 3, priority=1)], ONE_SLOT)) == [3, 6, 4]


def test_the_ideal_queue_refuses_only_what_would_be_late_and_spends_no_slot_on_it():
    requests = [request(0, 60), *[request(0, 3)] * 4, request(0, 1)]
    assert ends(ideal(requests, ONE_SLOT)) == ["timeout", 3, 6, 9, "overloaded", 10]


def test_the_ideal_queue_passes_a_free_instance_that_is_too_slow_for_the_timeout():
    requests = [request(0, 2), request(0, 2), request(0, 0.5)]
    assert ends(ideal(requests, ONE_SLOT, InstanceGroup(slots=1, speed=0.1))) == [2, 4, 5]


@pytest.mark.parametrize(("busy_s", "latency_s", "cached"), [(0, 1, 3), (2, 3, 3), (5, 7, 0)])
def test_the_ideal_queue_waits_for_a_cache_no_longer_than_the_prefill_that_it_saves(busy_s, latency_s, cached):
    requests = [prompt(0, 1, 2, 3), prompt(5, 1, 2, 3)._replace(cost_s=3 + busy_s), prompt(5, 1, 2, 3, 4)]
    last = ideal(requests, InstanceGroup(count=2, slots=1, cache=9))[-1]
    assert (last.latency_s, last.cached) == (latency_s, cached)


@pytest.mark.parametrize("run", [ideal, *(pytest.param(it, marks=pytest.mark.slow) for it in (replayed, streamed))])
def test_a_cache_shortens_the_first_item_and_the_cost_and_evicts_the_end_of_the_oldest_prompt(run):
    requests = [prompt(0, 1, 2, 3), prompt(4, 7, 8), prompt(8, 1, 2, 3), request(8.1, 0.1)]
    results = run(requests, InstanceGroup(slots=1, cache=4))
    assert (ends(results), [it.cached for it in results]) == ([3, 2, 1, 1], [0, 0, 2, 0])


@pytest.mark.parametrize("run", [ideal, *(pytest.param(it, marks=pytest.mark.slow) for it in (replayed, streamed))])
def test_a_request_runs_only_where_its_tags_are(run):
    requests = [request(at / 10, 1, tags=(("zone", it),)) for at, it in enumerate(("b", "b", "c"))]
    assert ends(run(requests, ONE_SLOT, InstanceGroup(slots=1, tags={"zone": "b"}))) == [1, 1.9, "no_route"]


@pytest.mark.slow_except_first
@pytest.mark.parametrize("run", [replayed, streamed])
@pytest.mark.parametrize("first_item_s", [60, 1])
def test_a_hidden_limit_queues_and_a_timeout_frees_the_slot(run, first_item_s):
    requests = [request(0, 60, first_item_s=first_item_s), request(9, 1)]
    assert ends(run(requests, InstanceGroup(slots=1, declared=False))) == ["timeout", 2]


@pytest.mark.slow
@pytest.mark.parametrize(("run", "latency_s"), [(replayed, 0.6), (streamed, 0.7)])
def test_latency_has_the_round_trip_and_ends_at_the_first_item(run, latency_s):
    """The gateway first claims a slot at the far hub. Its first request also learns that it must."""
    far, requests = InstanceGroup(region="eu", speed=2), [request(at, 4, first_item_s=1) for at in (0, 1)]
    assert ends(run(requests, far, callers=("main",), round_trip=0.1))[1] == latency_s


@pytest.mark.slow
def test_a_streamed_response_keeps_its_slot_until_its_end():
    requests = [request(0, 5, first_item_s=0.1), request(0.5, 1), request(1, 1, priority=1)]
    assert ends(streamed(requests, ONE_SLOT)) == [0.1, 6.5, 5]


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
def test_groups_and_cache_hits_are_in_the_table_the_figures_and_the_report(simulate):
    odd = "<b>\x1b[2J"
    rows = [{"at": at, "ids": [0, at % 2 + 1], "who": odd if at < 4 else None} for at in range(6)]
    Path("t.jsonl").write_text("\n".join(map(json.dumps, rows)))
    columns = "{arrival: at, prefixes: ids, first_item: 100ms * ids, cost: 100ms * ids + 0.5s, group: who}"
    Path("s.yaml").write_text(f"columns: {columns}\ninstances: [{{cache: 10}}]")
    table = simulate("--trace t.jsonl --setup s.yaml --report r --output table").stdout
    assert re.search(r"\ncache hits +75.0 % +75.0 %", table)
    assert re.search(r"\ngroup <b>\\x1b\[2J: p99 +200 ms +200 ms", table)
    groups = json.loads(Path("r/figures.json").read_text())["runs"][0]["groups"]
    assert [(name, it["requests"], it["cache_hit_share"]) for name, it in groups.items()] == [
        (odd, 4, 5 / 8),
        ("-", 2, 1),
    ]
    assert "group &lt;b&gt;\\x1b[2J: p50" in Path("r/report.html").read_text()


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
