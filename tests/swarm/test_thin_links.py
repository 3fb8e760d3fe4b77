"""Large transfers over a thin link take at most twice TCP's time and 1.5 times its bytes, also with a break."""

import pytest
from swarm.transfers import Sites, measure

from mpreg_core.toolbox import ItemFetcher
from mpreg_node.api.state.linearizable import LinearizableAccess

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]

FAST = {"mbit_s": 10, "size": 6_000_000}

CASES = (
    *(
        (name, how | {"gossip": gossip})
        for gossip in ("hybrid", "plumtree")
        for name, how in (
            ("join", {"hubs": 3, "breaks": True}),
            ("join", FAST | {"breaks": True}),
            ("join", {"value_bytes": 2_000}),
            ("rejoin", {}),
            ("writes", {"hubs": 3}),
        )
    ),
    ("join_decided", {"engine": "quorum"}),
    ("join_decided", {"engine": "raft"}),
    ("join_below", {}),
    ("forwarded_writes", FAST),
    ("forwarded_writes", {"mbit_s": 1}),
    ("messages", FAST | {"breaks": True}),
    ("group_messages", {"value_bytes": 5_000, "breaks": True}),
    ("table_snapshot", FAST | {"breaks": True}),
    ("table_deltas", {"breaks": True}),
    ("table_of_failed_hub", {"hubs": 3, "breaks": True}),
    ("security_record", {"mbit_s": 0.5}),
    ("member_list", {"mbit_s": 1}),
    ("backup", {"hubs": 3}),
    ("restored", {"mbit_s": 1}),
)


@pytest.mark.parametrize(("name", "how"), CASES, ids=[f"{name}{[*how.values()]}" for name, how in CASES])
def test_a_transfer_is_paced_by_what_has_arrived(tmp_path, name, how):
    cost = measure(name, tmp_path, **how)
    assert 1 <= cost.time <= 2, cost
    assert 1 <= cost.bytes <= 1.5, cost


def test_a_catch_up_without_gossip_reads_each_key_once_and_resumes_after_a_break(tmp_path, monkeypatch):
    monkeypatch.setattr(ItemFetcher, "may_compare", lambda *_: False)
    cost = measure("backup", tmp_path, hubs=2, breaks=True)
    assert cost.time < 3, cost
    assert 4 / 3 <= cost.bytes < 1.7, f"Base64 adds a third: {cost}"


@pytest.mark.parametrize(("engine", "layout"), [("quorum", "hubs:1")])
def test_a_forwarded_write_returns_its_large_value(federation, monkeypatch):
    sites, value, asked, act = Sites(federation, [], 0, False), {"text": "x" * 5_000}, [], LinearizableAccess.act

    async def noting(self, call, caller=""):
        if caller:
            asked.append(call.no_echo)
        return await act(self, call, caller)

    monkeypatch.setattr(LinearizableAccess, "act", noting)
    sites.lower()
    sites.join()
    how = {"scope": "federation", "consistency": "linearizable"}
    for _ in range(2):
        assert federation.call(sites.far, lambda node: node.state.put("k", value, **how)).value == value
    assert asked == [True, True]
