"""The generated reference pages are what the code says now."""

import re
from importlib.metadata import entry_points
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import SimpleNamespace

import pytest

from mpreg_admin_http.metrics import metrics
from mpreg_admin_http.metrics.zeros import LABELLED, zeros
from mpreg_cli.run.option_docs import rows
from mpreg_client.wire.outcomes import ERRORS
from mpreg_core.contracts import events
from mpreg_node.config import model
from mpreg_node.config.model import DEFAULT_STRATEGIES
from mpreg_node.plugins.discovery import load_plugins

ROOT = Path(__file__).resolve().parents[2]
FOLDER = ROOT / "docs" / "reference"
SHIPPED = ["mpreg", *sorted({path.relative_to(ROOT).parts[1] for path in ROOT.glob("plugins/**/plugin.py")})]


def writer(name="reference"):
    spec = spec_from_file_location(name, ROOT / "contrib/tools" / f"{name}.py")
    made = module_from_spec(spec)
    spec.loader.exec_module(made)
    return made


@pytest.fixture(scope="module")
def pages():
    return writer().pages()


@pytest.mark.parametrize(
    "name",
    [
        f"{name}.md"
        for name in ("configuration", "contracts", "hooks", "effects", "events", "listeners", "python", "services")
    ],
)
def test_a_page_of_the_core_is_up_to_date(pages, name):
    assert (FOLDER / name).read_text() == pages[name], "run: python contrib/tools/reference.py"


def test_the_options_are_up_to_date(pages):
    if sorted({point.dist.name for point in entry_points(group="mpreg.v1")}) != SHIPPED:
        pytest.skip("needs all of mpreg's own plugins, and no others")
    assert (FOLDER / "options.md").read_text() == pages["options.md"], "run: python contrib/tools/reference.py"


def test_every_event_is_on_the_page(pages):
    kinds = [name for name, kind in vars(events).items() if isinstance(kind, type) and issubclass(kind, events.Event)]
    assert [name for name in kinds if name != "Event" and f"### `{name}`" not in pages["events.md"]] == []


def test_the_pages_of_what_a_node_shows_are_up_to_date():
    for name, page in writer("surface_reference").pages().items():
        assert (FOLDER / name).read_text() == page, "run: python contrib/tools/surface_reference.py"


def test_every_metric_that_the_core_counts_is_explained():
    counted = {name for name in writer("surface_reference").counted() if "_" in name}
    assert len(counted) > 20
    assert counted <= metrics._HELP.keys(), "explain it in `mpreg_admin_http/metrics/metrics.py`"


def test_every_counter_begins_with_0_and_has_its_labels_then():
    pool = SimpleNamespace(id="p", strategies=DEFAULT_STRATEGIES)
    begun = {name: {label for label, _ in pairs} for name, pairs in zeros([pool], ["custom:highest"])}
    counted = {name: labels for name, labels in writer("surface_reference").counted().items() if "_" in name}
    assert begun == counted, "add it to `mpreg_admin_http/metrics/zeros.py`"
    outcomes = LABELLED["mpreg_requests_total", "outcome"]
    assert set(outcomes) == {"ok", "cancelled", *ERRORS}


def test_every_metric_that_a_node_makes_is_on_the_page():
    named = set(re.findall(r'"(mpreg_[a-z_]+)"', Path(metrics.__file__).read_text()))
    page = (FOLDER / "metrics.md").read_text()
    assert [name for name in sorted(named) if f"| `{name}` |" not in page] == []


def test_every_key_of_the_configuration_is_explained():
    sections = [kind for kind in vars(model).values() if isinstance(kind, type) and issubclass(kind, model.Section)]
    own = [kind for kind in sections if kind not in (model.Section, model.NodeConfig)]
    assert [f"{kind.__name__}.{name}" for kind in own for name, *_, text in rows(kind) if not text] == []


def test_every_option_is_explained():
    found = load_plugins()
    specs = [each.spec for each in found.strategies.values()] + list(found.services.values())
    assert [f"{spec.name}: {name}" for spec in specs for name, *_, text in rows(spec.options) if not text] == []


def test_each_option_in_seconds_takes_a_duration():
    rows = [line.split(" | ") for line in (FOLDER / "options.md").read_text().splitlines() if " | the seconds " in line]
    assert {kind.split(",")[0] for _, kind, *_ in rows} == {"seconds"}, 'declare Meta(extra={"unit": "seconds"})'
