"""Gives the pages of `/metrics` to Prometheus' engine, by `promtool test rules`, with the shipped alerts."""

import json
import re
import shutil
import subprocess
from collections import defaultdict
from pathlib import Path

import pytest
import yaml

FOLDER = Path(__file__).resolve().parents[2] / "contrib" / "deploy" / "prometheus"
INTERVAL_S = int(yaml.safe_load((FOLDER / "prometheus.yml").read_text())["global"]["scrape_interval"].rstrip("s"))
FIRING, RAISED = 'ALERTS{alertstate="firing"}', "ALERTS"
"""An alert is raised as soon as its condition holds, and fires if that lasts."""

needs_promtool = pytest.mark.skipif(
    shutil.which("promtool") is None, reason="promtool is not installed (Debian: prometheus)"
)


class Scrapes:
    """Rounds of scrapes, `INTERVAL_S` apart. promtool's clock begins at 0, which stands for the Unix time `begun_s`."""

    def __init__(self, folder, begun_s):
        self._file, self._begun_s = folder / "scrapes.yml", begun_s
        self._series = defaultdict(dict)
        self._rounds = 0

    @property
    def now_s(self):
        """The time of the last round."""
        return (self._rounds - 1) * INTERVAL_S

    def add(self, targets):
        """Add a round. A target is its labels and its page, which is None if the scrape has failed."""
        for labels, page in targets:
            own = ",".join(f'{name}="{value}"' for name, value in {"job": "mpreg", **labels}.items())
            for line in (f"up {int(page is not None)}", *(page or b"").decode().splitlines()):
                if not line.startswith("#"):
                    name, more, value = re.fullmatch(r"(\w+)(?:\{(.*)\})? (\S+)", line).groups("")
                    number = float(value) - self._begun_s * name.endswith("_timestamp_seconds")
                    self._series[f"{name}{{{own},{more}}}"][self._rounds] = repr(number)
        self._rounds += 1

    def query(self, *queries):
        """Evaluate pairs of an expression and a time. Each result is a list of labels with their value."""
        rounds, used = range(self._rounds), {*re.findall(r"\w+", f"{queries} {(FOLDER / 'alerts.yml').read_text()}")}
        series = [
            {"series": name, "values": " ".join(it.get(n, "stale" if n - 1 in it else "_") for n in rounds)}
            for name, it in self._series.items()
            if name.partition("{")[0] in used
        ]
        # promtool prints a result only if it is not the expected one.
        never = [{"labels": "never", "value": 1}]
        cases = [{"expr": expr, "eval_time": f"{at_s}s", "exp_samples": never} for expr, at_s in queries]
        test = {"interval": f"{INTERVAL_S}s", "input_series": series, "promql_expr_test": cases}
        rules = {"rule_files": [str(FOLDER / "alerts.yml")], "evaluation_interval": f"{INTERVAL_S}s"}
        self._file.write_text(json.dumps(rules | {"tests": [test]}))
        ran = subprocess.run(["promtool", "test", "rules", self._file], capture_output=True, text=True, check=False)
        results = re.findall(r"^ *got: (.*)", ran.stdout + ran.stderr, re.MULTILINE)
        assert len(results) == len(queries), ran.stdout + ran.stderr
        return [
            [(dict(re.findall(r'(\w+)="([^"]*)"', labels)), float(value)) for labels, value in samples]
            for samples in (re.findall(r"\{(.*?)\} ([^ ,]+)", it) for it in results)
        ]

    def alerts(self, *spans):
        """Return the names of the alerts in each span: `FIRING` or `RAISED`, a begin and an end."""
        queries = ((f"max_over_time({state}[{end - begin + 1}s])", end) for state, begin, end in spans)
        return [{labels["alertname"] for labels, _ in found} for found in self.query(*queries)]
