"""Each benchmark starts, with its smallest size. What it measures then says nothing."""

import importlib
import inspect
import json
import os
import runpy
import subprocess
import sys
from pathlib import Path

import anyio
import pytest

FOLDER = Path(__file__).parents[2] / "contrib" / "benchmarks"
SMALL = {
    "lifeguard": {"MEMBERS": 4, "SECONDS": 1.0, "SLOW": (1,)},
    "many_keys": {"KEYS": 20, "WRITERS": 2},
    "missed_deliveries": {"MEMBERS": 3},
    "pool_growth": {"SIZES": {3: 1}, "REST_S": 1.0, "ITEMS": 1},
    "selections": {"MEMBERS": 3, "ITEMS": 1, "SEEDS": (1,), "SELECTIONS": ("hybrid",)},
}
"""Those that need nothing but mpreg, and their constants. The others take minutes: they only show their help."""

OTHERS = [
    file.stem for file in sorted(FOLDER.glob("*.py")) if file.stem not in SMALL and "def main" in file.read_text()
]


@pytest.mark.slow
@pytest.mark.parametrize("name", SMALL)
def test_a_benchmark_measures_something(
    name: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "argv", [name, *(["3"] if name == "missed_deliveries" else [])])
    monkeypatch.setattr(sys, "path", [*sys.path])
    program = runpy.run_path(str(FOLDER / f"{name}.py"))
    main = program["main"]
    main.__globals__.update(SMALL[name])
    if inspect.iscoroutinefunction(main):
        anyio.run(main)
    else:
        main()
    assert len(capsys.readouterr().out.splitlines()) >= 1 + (name != "missed_deliveries")


@pytest.mark.parametrize("name", OTHERS)
def test_a_long_benchmark_starts(
    name: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "argv", [name, "--help"])
    with pytest.raises(SystemExit) as ended:
        runpy.run_path(str(FOLDER / f"{name}.py"), run_name="__main__")
    option = {
        "detours": "--seed",
        "planet": "--regions",
        "churn": "--count",
        "prefix_comparison": "--tenths",
        "publish": "--trace",
        "trace_replay": "--slices",
    }.get(name, "--runs")  # a simulated run needs no repeats
    assert (ended.value.code, option in capsys.readouterr().out) == (0, True)


@pytest.mark.slow
@pytest.mark.timeout(90)
def test_a_trace_is_replayed_in_each_way(tmp_path: Path) -> None:
    rows = "".join(f"{at},100,20\n" for at in range(100))
    (tmp_path / "trace.csv").write_text(f"TIMESTAMP,ContextTokens,GeneratedTokens\n{rows}")
    ways = ["unary", "stream", "gateway", "simulated"]
    flags = ["--load", "0.2", "--seconds", "1", "--slices", "0", "--ways", *ways]
    command = [sys.executable, str(FOLDER / "trace_replay.py"), "trace.csv", *flags]
    lines = subprocess.check_output(command, cwd=tmp_path, text=True).splitlines()
    cells = [[cell.strip() for cell in line.split("|")] for line in lines[2:]]
    assert [(it[3], it[5]) for it in cells] == [(way, "100.0") for way in (*ways, "ideal")]


@pytest.fixture
def conversations(tmp_path: Path) -> Path:
    """A trace in Mooncake's form. Each tenth has eight conversations of ten turns."""
    file = tmp_path / "trace.jsonl"
    with file.open("w") as lines:
        for at in range(800):
            turn, conversation = divmod(at, 80)
            blocks = [0, *(1000 * block + conversation for block in range(1, 3 + turn))]
            print(json.dumps({"timestamp": at, "hash_ids": blocks, "output_length": 20}), file=lines)
    return file


def test_the_workloads_of_a_trace_are_as_described(conversations: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(FOLDER)
    workloads = importlib.import_module("prefix_caches.workloads")
    trace = workloads.read_trace(conversations)

    blocks = [block for it in workloads.unique(trace, 0, 10).requests["us"] for block in it.hash_ids]
    assert len(blocks) == len(set(blocks))

    us, eu = workloads.regions(trace, 0, 10).requests.values()
    assert {it.conversation for it in us}.isdisjoint(it.conversation for it in eu)
    early = [sum(it.timestamp < 5 for it in each) / len(each) for each in (us, eu)]
    assert early == pytest.approx([110 / 150, 40 / 150], abs=0.05)

    tenants = workloads.tenants(trace, 0, 10)
    assert (len(tenants.requests["us"]), len(tenants.flood)) == (20, 320)


@pytest.mark.slow
@pytest.mark.timeout(120)
def test_conversations_are_replayed_and_a_missing_peer_is_named(conversations: Path) -> None:
    flags = ["cache", "tenants", "--tenths", "0", "--seconds", "1", "--ways", "prefix", "fair-shares", "vllm-router"]
    command = [sys.executable, str(FOLDER / "prefix_comparison.py"), conversations.name, *flags]
    figures = conversations.with_name("figures")
    env = os.environ | {"VLLM_ROUTER": "no-such-router", "BENCHMARK_FIGURES": str(figures)}
    output = subprocess.check_output(command, cwd=conversations.parent, env=env, text=True)
    found = {(figure, way): value for figure, way, value in map(json.loads, figures.read_text().splitlines())}
    assert "without vllm-router" in output
    assert (found["cache: failed, %", "prefix"], found["cache: hits, %", "prefix"] > 0) == (0, True)
    assert found["tenants: flood served, %", "fair-shares"] > 0
