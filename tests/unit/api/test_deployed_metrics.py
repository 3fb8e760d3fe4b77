"""The alerts and the dashboard in `contrib/deploy/prometheus` use metrics that a node has."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from mpreg_admin_http.metrics.metrics import NodeMetrics
from mpreg_admin_http.metrics.request_batches import Batch
from mpreg_core import Occurrence, RoundTrip

ROOT = Path(__file__).resolve().parents[3]
FOLDER = ROOT / "contrib" / "deploy" / "prometheus"
RULES = yaml.safe_load((FOLDER / "alerts.yml").read_text())["groups"][0]["rules"]
PANELS = json.loads((FOLDER / "dashboard.json").read_text())["panels"]

LATER = {"mpreg_backup_overdue", "mpreg_certificate_renewal_overdue", "mpreg_certificate_expiry_timestamp_seconds"}
"""These come with scheduled backups, and with TLS."""


def names(expression):
    """The metrics in an expression: names outside of braces that are neither functions nor labels."""
    bare = re.sub(r"\{[^}]*\}|\[[^]]*\]|\b(by|without|on)\s*\([^)]*\)", "", expression)
    return {*re.findall(r"\b[a-z_]{3,}\b(?!\s*\()", bare)} - {"bool", "sum", "min", "max", "and", "unless"}


@pytest.mark.slow
@pytest.mark.anyio
async def test_alerts_and_dashboard_use_only_metrics_that_a_node_has(node):
    async with node("r", "regional", "us") as r:
        metrics = NodeMetrics(r, [])
        metrics.on_event(Occurrence(0, "r", "global", RoundTrip("b", 1)))  # series with labels begin with an event
        metrics.on_requests(Batch("s", "ok", 1, [1]))
        page = metrics.exposition("")[0].decode()
    there = {sample.name for family in text_string_to_metric_families(page) for sample in family.samples}
    expressions = [rule["expr"] for rule in RULES] + [each["expr"] for panel in PANELS for each in panel["targets"]]
    used = set().union(*map(names, expressions))
    assert len(used) > 20
    assert used - there - LATER == set()


def test_the_page_lists_all_alerts():
    listed = re.findall(r"^\| `(Mpreg\w+)` \|", (ROOT / "docs" / "MONITORING.md").read_text(), re.MULTILINE)
    assert sorted(listed) == sorted(rule["alert"] for rule in RULES)


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("promtool") is None, reason="promtool is not installed (Debian: prometheus)")
@pytest.mark.parametrize(
    "command", ["check config --syntax-only prometheus.yml", "check rules alerts.yml", "test rules alerts.test.yml"]
)
def test_promtool_accepts_the_files(command):
    checked = subprocess.run(["promtool", *command.split()], cwd=FOLDER, capture_output=True, timeout=30, check=False)
    assert checked.returncode == 0, checked.stdout.decode() + checked.stderr.decode()
