"""What a pool has decided about its strategies, without a pool."""

from mpreg_node.features.swap.record import Change, Engine, Pick, Strategies


def test_a_swap_of_another_family_keeps_the_engine():
    engine = Engine("swap-1", Pick("raft"), 1, ("a", "b"))
    before = Strategies(1, {"routing": Pick("hub")}, done="swap-1", engine=engine)
    after = before.prepared(Change("swap-2", "gossip", Pick("plumtree"), "a", 0)).committed()
    runs = {"routing": Pick("hub"), "gossip": Pick("plumtree")}
    assert after == Strategies(2, runs, done="swap-2", engine=engine)
