"""Whole federations of the installed strategies in the simulator."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from fleets import Fleet
from recorded import RECORDS_ALL, record_all
from seeds import IS_DEEP

from mpreg_node.assembly import parts_of
from mpreg_node.config.load import read_config
from mpreg_node.features.node_core import NodeCore
from mpreg_node.features.spec import FeatureSpec
from mpreg_node.kernel.bindings import PartsOf
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.resolve import resolve
from mpreg_testkit import Faults, World, core_with

COMBINATIONS = {
    "default": (),
    "phi": ("phi",),
    "graph": ("graph",),
    "phi and graph": ("phi", "graph"),
    "random": ("random",),
    "proximity": ("proximity",),
    "topology_aware": ("topology_aware",),
    "plumtree": ("plumtree",),
    "raft": ("raft",),
    "etcd": ("etcd",),
    "mixed tiers": ("local:phi", "regional:graph", "regional:plumtree", "regional:raft", "global:random"),
}


@pytest.fixture(scope="session")
def fleet() -> Callable[..., Fleet]:
    """`fleet(seed=1, combination="default", loss=0.1)`."""
    plugins = load_plugins()
    features = plugins.of(FeatureSpec)
    parts: dict[str, PartsOf] = {}

    def make(seed: int = 1, combination: str = "default", make_core: Any = NodeCore, **faults: float) -> Fleet:
        if combination not in parts:
            config, problems = read_config(data={}, env={})
            assert not problems
            parts[combination] = parts_of(resolve(config, plugins, COMBINATIONS[combination]))
        return Fleet(World(seed, Faults(**faults), core_with(features, make_core)), parts[combination])

    return make


ALIKE = () if IS_DEEP else ("phi and graph", "random", "proximity", "topology_aware")
"""What differs in nothing that the other combinations do not have: once in a while is enough."""


@pytest.fixture(params=[name for name in COMBINATIONS if name not in ALIKE])
def combination(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def replays(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """With MPREG_DEEP=1 (`tox -e sim` sets it), every node of every world must take the same decisions in a replay."""
    if not RECORDS_ALL:
        yield
        return
    worlds = record_all(monkeypatch)
    yield
    lives = [life for lives in worlds for life in lives if life.segments]
    differing = {life.id: found for life in lives if any(found := life.differs())}
    print(f"{len(lives)} lives of nodes replay, but {len(differing)}")
    assert differing == {}, "a replay took other decisions"
