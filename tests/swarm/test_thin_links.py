"""Large transfers over a thin link take at most twice TCP's time and 1.5 times its bytes, also with a break."""

import pytest
from swarm.transfers import measure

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
    ("join_below", {}),
    ("forwarded_writes", FAST),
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
