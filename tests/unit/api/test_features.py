"""Programs and other nodes use a feature that a distribution brought. If it is missing, they learn what to install."""

from dataclasses import replace
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import pytest
from real_nodes import until

from mpreg_core import NotFoundError, hookimpl
from mpreg_node import FeatureSpec
from mpreg_node.plugins.discovery import load_plugins

pytestmark = pytest.mark.anyio


def raising(*_):
    raise ValueError("broken")


@pytest.fixture
def plugins(monkeypatch):
    """The installed ones, the example `arrivals`, and three that fail. There are no queues."""
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "contrib" / "examples")
    example = import_module("arrivals")
    (spec,) = example.mpreg_features()
    broken = [
        replace(spec, name="uncreated", create=raising),
        replace(spec, name="unopened", api=raising),
        replace(spec, name="misnamed", api=lambda _, access: access.serve("misnamed", raising)),
    ]
    assert all(isinstance(each, FeatureSpec) for each in broken)
    plugin = SimpleNamespace(mpreg_features=hookimpl(lambda: broken, specname="mpreg_features"))
    return load_plugins(block=["mpreg-queues"], extra=[("arrivals", example), ("broken", plugin)])


@pytest.mark.slow
async def test_programs_and_other_nodes_use_a_brought_feature(node):
    async with (top := node("g", "global", "world")) as g, node("r", "regional", "us", above=top) as r:
        await until(lambda: r.ready() and g.feature("arrivals").last() == ["r"])
        assert (await r.request("mpreg.arrivals", None, target="g")).payload == ["r"]


async def test_a_feature_that_failed_or_is_not_installed_is_an_error_that_says_what_to_do(node, caplog):
    async with node("g", "global", "world") as g:
        for name in ("uncreated", "unopened", "misnamed"):
            with pytest.raises(NotFoundError, match="failed when this node started: the log of the node shows why"):
                g.feature(name)
        assert "the feature unopened raised, and this node runs without it" in caplog.text
        assert "creating the feature uncreated" in caplog.text
        assert "expected a service whose name begins with 'mpreg.', got 'misnamed'" in caplog.text
        with pytest.raises(NotFoundError, match="no feature 'queues': install mpreg-queues there"):
            g.feature("queues")
        with pytest.raises(NotFoundError, match="no feature 'queues': install mpreg-queues there"):
            await g.request("mpreg.queues.put", None, target="g")


@pytest.mark.slow
async def test_a_node_runs_without_what_operators_see(node, monkeypatch):
    monkeypatch.setenv("MPREG_PLUGINS_BLOCK", "operations")
    bare = load_plugins()
    async with (top := node("g", "global", "world", plugins=bare)) as g, node("r", "regional", "us", above=top) as r:
        await until(r.ready)
        assert (await g.request("mpreg.echo", 1, target="r")).payload == 1
        assert ("federation_nodes_total", ()) not in g.counters()
        with pytest.raises(NotFoundError, match="no feature 'operations': unblock the plugin operations there"):
            g.findings()
