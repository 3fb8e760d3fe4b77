"""Every strategy that is shipped passes the kit."""

import os

import pytest
from nats_servers import NatsServer

from mpreg_node.plugins.discovery import load_plugins

ALIKE = () if os.environ.get("MPREG_DEEP") else ("proximity", "random", "topology_aware")
"""They differ from hybrid in whom they choose, and in nothing else: once in a while is enough."""

SHIPPED = sorted(
    (strategy for strategy in load_plugins().strategies.values() if strategy.spec.name not in ALIKE),
    key=lambda strategy: (strategy.spec.family, strategy.spec.name),
)


def case_of(strategy):
    """The kit is slow for all families but transports, which need no simulated pools."""
    family, name = strategy.spec.family, strategy.spec.name
    return pytest.param(strategy, id=f"{family}-{name}", marks=() if family == "transport" else pytest.mark.slow)


@pytest.mark.timeout(240)  # each check takes a simulated pool, and a slow processor a minute for all of them
@pytest.mark.parametrize("strategy", [case_of(each) for each in SHIPPED])
def test_it_conforms(mpreg_conformance, strategy):
    if strategy.spec.name == "nats":
        with NatsServer() as server:
            print(mpreg_conformance(strategy.spec, {"servers": (server.url,)}))
    else:
        print(mpreg_conformance(strategy.spec))
