"""Federations of strategies as simple as the contracts allow, so that the node is tested apart from the plugins."""

from collections.abc import Callable
from typing import Any

import pytest
from fleets import Fleet
from played import Desk, Hub

from mpreg_core.ids import PoolTier
from mpreg_core.units import NS_PER_S
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.bindings import PoolBindings, StrategyBinding
from mpreg_testkit import Faults, World, core_with
from mpreg_testkit.conformance.stand_ins import DICTATOR, Beat, Heartbeats, NoOptions, Rumours, Straight, Told


class Quick(Heartbeats):
    """A member that is silent for three seconds has failed."""

    silence_ns = 3 * NS_PER_S


class Flood(Rumours):
    """Tells everyone at once."""

    fanout = 1_000


def simple_parts(tier: PoolTier) -> PoolBindings:
    def made(create: Callable[[Any, NoOptions], Any]) -> Callable[[Any], Any]:
        return lambda context: create(context, NoOptions())

    return PoolBindings(
        StrategyBinding("failure_detector", "heartbeats", "heartbeats", (1, 1), (Beat,), made(Quick)),
        StrategyBinding("gossip", "flood", "flood", (1, 1), (Told,), made(Flood)),
        StrategyBinding("consensus", "dictator", "dictator", (1, 1), DICTATOR.messages, made(DICTATOR.create)),
        StrategyBinding("routing", "straight", "straight", (1, 1), (), made(Straight)),
    )


@pytest.fixture(scope="session")
def federation() -> Callable[..., Fleet]:
    """A federation of no node yet: `federation(seed=1, loss=0.1)`."""

    def make(seed: int = 1, make_core: Any = NodeCore, features: Any = (), **faults: float) -> Fleet:
        if features:
            make_core = core_with(features, make_core)
        return Fleet(World(seed, Faults(**faults), make_core), simple_parts)

    return make


@pytest.fixture
def desk(federation):
    return Desk(federation)


@pytest.fixture
def hub(federation):
    return Hub(federation)
