"""A firewall forgets all connections between whole nodes, on the simulated clock."""

import pytest
from swarm.plan import ENGINES
from swarm.sockets import RETRANSMIT_S_MAX

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("engine", ENGINES)]


@pytest.mark.parametrize("writer", range(3))
def test_a_linearizable_write_waits_at_most_three_seconds(federation, writer):
    for end in list(federation.internet.connections):
        end.drop()
    began_s = federation.now_s
    federation.call(federation.hubs[writer], lambda node: node.state.put("key", 2, consistency="linearizable"))
    assert federation.now_s - began_s <= 3


@pytest.mark.parametrize("has_bound", [True, False], ids=["Linux 6.15", "older"])
def test_a_connection_does_not_wait_out_its_backoff_after_a_partition(federation, has_bound, monkeypatch):
    internet = federation.internet
    for end in () if has_bound else internet.connections:
        end._retransmit_s_max = RETRANSMIT_S_MAX
    with monkeypatch.context() as cut:
        cut.setattr(internet, "reaches", lambda source, target: source == target)
        federation.world.run(17)
    stalled = [end for end in internet.connections if end._unsent]
    assert stalled
    assert federation.wait(lambda: not any(end._unsent and end in internet.connections for end in stalled), 2.5)
