"""A firewall forgets all connections between whole nodes, on the simulated clock."""

import pytest
from swarm.plan import ENGINES

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ENGINES)]


@pytest.mark.parametrize("writer", range(3))
def test_a_linearizable_write_waits_at_most_three_seconds(federation, writer):
    for end in list(federation.internet.connections):
        end.drop()
    began_s = federation.now_s
    federation.call(federation.hubs[writer], lambda node: node.state.put("key", 2, consistency="linearizable"))
    assert federation.now_s - began_s <= 3
