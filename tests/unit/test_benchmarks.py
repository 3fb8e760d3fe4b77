"""Each benchmark starts, with its smallest size. What it measures then says nothing."""

import inspect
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
