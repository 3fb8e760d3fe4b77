"""How a benchmark hands its figures to `publish.py`: as JSON lines, in the file that a variable names."""

import json
import math
import os
from pathlib import Path

VARIABLE = "BENCHMARK_FIGURES"

Figures = dict[str, dict[str, list[float]]]
"""Figure -> system -> one value for each run."""


def record(figure: str, system: str, value: float | None) -> None:
    """Note the result of one run, if somebody has asked for it. None or infinity is a run without a result."""
    if (path := os.environ.get(VARIABLE)) and value is not None and math.isfinite(value):
        with open(path, "a", encoding="utf-8") as file:
            print(json.dumps([figure, system, float(f"{value:.6g}")]), file=file)


def recorded(path: Path) -> Figures:
    """Read what was noted."""
    figures: Figures = {}
    for figure, system, value in map(json.loads, path.read_text(encoding="utf-8").splitlines()):
        figures.setdefault(figure, {}).setdefault(system, []).append(value)
    return figures
