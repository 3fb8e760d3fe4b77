"""A node reads the journal of the pool above only when it joins that pool."""


def test_a_node_that_cannot_decode_that_journal_says_so_and_stays_outside(fleet, monkeypatch):
    fed = fleet()
    fed.add("g", "global", "us", None)
    core = fed.add("r", "regional", "us", "g").core
    journal = core.state.journal("global/consensus")
    monkeypatch.setattr(type(journal), "records", lambda it: [b"\xc1"] if it is journal else [])
    fed.world.run(20)
    assert (core.state.phase, core.state.upper_stack()) == ("joining", None)
    assert "the journal global/consensus, record 0: the quorum engine cannot decode" in core.joining.refusal
    assert [it.id for it in fed.world.nodes["g"].core.state.stacks["global"].table.present()] == ["g"]
