"""A pool that runs changes from another engine to etcd and back, node by node. Nothing that was decided is lost."""

import pytest

from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_consensus_etcd.plugin import SPEC as ETCD
from mpreg_consensus_quorum.options import QuorumOptions
from mpreg_consensus_quorum.plugin import SPEC as QUORUM
from mpreg_consensus_raft.options import RaftOptions
from mpreg_consensus_raft.plugin import SPEC as RAFT
from mpreg_core.contracts.events import Decided
from mpreg_testkit import Subject
from mpreg_testkit.conformance.subject import POOL

pytestmark = pytest.mark.slow

NODES = 5


def decides(pool, at, value, timeout_s=5):
    """How a proposal ends."""
    token = pool.propose(at, "k", value, timeout_s)
    pool.world.run_until(lambda: pool.outcome(at, token) is not None, timeout_s + 2)
    outcome = pool.outcome(at, token)
    return outcome.status if isinstance(outcome, Decided) else "none"


def restart(pool, node, parts):
    """A node stops in good order, and starts again with other strategies."""
    pool.world.leave(node)
    pool.world.run_until(lambda: not pool.world.nodes[node].alive, 10)
    pool.world.nodes[node].parts_of = lambda tier: parts
    pool.world.start(node)
    pool.expect(pool.is_whole, 30, f"{node} is back")


@pytest.mark.parametrize("other", [(QUORUM, QuorumOptions()), (RAFT, RaftOptions())], ids=["quorum", "raft"])
def test_a_pool_moves_to_etcd_and_back(other):
    there, back = Subject(ETCD, EtcdOptions()).parts(), Subject(*other).parts()
    pool = Subject(*other).pool(NODES, 1)
    pool.world.run(5)
    assert decides(pool, "n01", "first") == "committed"
    for number, parts in enumerate((there, back)):
        for moved, node in enumerate(pool.ids, 1):
            restart(pool, node, parts)
            pool.world.run(5)  # the others tell it the values; the next node forgets them
            if parts is there:
                engine = pool.world.nodes[node].core.state.stacks[POOL]
                assert bool(engine.trouble()) == (2 * moved < NODES), (moved, engine.trouble())
        pool.world.run(20)
        assert set(pool.values("k").values()) == {f"later-{number - 1}" if number else "first"}
        assert decides(pool, "n02", f"later-{number}") == "committed"
        pool.expect(lambda n=number: set(pool.values("k").values()) == {f"later-{n}"}, 20, "it at every member")
