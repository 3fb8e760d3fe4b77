"""All pools of three tiers change every strategy that can be swapped, and change it back, while programs ask.

No request fails, and no node is taken for dead. `tests/sim/test_swap.py` measures how long requests wait, in a time
that no other process disturbs.
"""

import base64
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from nats_servers import nats_server
from programs_that_ask import Load

__all__ = ["nats_server"]

pytestmark = [pytest.mark.integration, pytest.mark.timeout(400), pytest.mark.slow]

SWAPS = (
    ("failure_detector", "phi", "swim"),
    ("gossip", "plumtree", "hybrid"),
    ("routing", "graph", "hub"),
    ("consensus", "raft", "quorum"),
)
KEYS = {"gossip_keys": [base64.b64encode(bytes(32)).decode()]}
WAIT_S = 5.0
"""No request takes longer, also on a machine with much else to do."""


@pytest.fixture
def federation(tools, tmp_path):
    """One global, two regional and four local hubs."""
    places = [place for place in tools.three_tiers if place.tier != "cluster"]
    federation = tools.Federation(places)
    ports = {place.id: tools.free_ports() for place in places}
    for name, tier, region, parent in places:
        config = tools.guide_config(
            name, tier, region, parent,
            network={"listen_host": "127.0.0.1"},
            federation={"peers": {parent: tools.peer_of(ports[parent])} if parent else {}},
            security=KEYS,
        )  # fmt: skip
        federation.nodes[name] = tools.node(tmp_path, config, ports=ports[name])
    federation.start_all()
    return federation


def pools_of(federation):
    """Each pool with a member that leads it."""
    found = {}
    for node in federation.nodes.values():
        for pool in node.get("/api/status")["pools"]:
            found.setdefault(pool["id"], node)
    return found


def swap(family, strategy, pool, node, **how):
    """Status and answer."""
    return node.api.call("PUT", "/admin/strategies", {"pool": pool, "family": family, "strategy": strategy, **how})


def swap_all(pools, family, strategy, **how):
    """All pools at the same time."""
    with ThreadPoolExecutor(len(pools)) as threads:
        answers = [*threads.map(partial(swap, family, strategy, **how), pools, pools.values())]
    assert [(status, answer.get("done")) for status, answer in answers] == [(200, True)] * len(pools), answers


def check_quiet(federation):
    """Nobody was taken for dead."""
    for node in federation.nodes.values():
        log = node.log_file.read_text()
        assert not [line for line in log.splitlines() if "suspect" in line or "failed" in line], node.id


def test_all_pools_change_all_strategies_and_no_request_fails(federation):
    local = [f"127.0.0.1:{node.ports['routing_port']}" for node in federation.tier("local")]
    pools = pools_of(federation)
    began = {"without a swap": time.monotonic()}
    with Load(local) as load:
        time.sleep(5)
        for family, new, old in SWAPS:
            began[family] = time.monotonic()
            for use in (new, old):
                swap_all(pools, family, use)
        time.sleep(6)
    ends = [*began.values(), float("inf")][1:]
    took = {what: load.longest_s(since, end) for (what, since), end in zip(began.items(), ends, strict=True)}
    print({what: round(longest_s, 3) for what, longest_s in took.items()}, len(load.taken), "requests")
    assert load.errors == []
    check_quiet(federation)
    assert max(took.values()) < WAIT_S


def test_all_pools_change_to_a_broker_and_back_and_no_request_fails(federation, nats_server):
    local = [f"127.0.0.1:{node.ports['routing_port']}" for node in federation.tier("local")]
    pools = pools_of(federation)
    with Load(local) as load:
        for _ in range(2):
            for use, options in (("nats", {"servers": [nats_server.url]}), ("tcp", {})):
                swap_all(pools, "transport", use, options=options)
                time.sleep(5)
                used = {
                    pool["strategies"]["transport"]
                    for node in pools.values()
                    for pool in node.get("/api/status")["pools"]
                }
                assert used == {use}
    print(round(load.longest_s(0), 3), len(load.taken), "requests")
    assert load.errors == []
    check_quiet(federation)
    assert load.longest_s(0) < WAIT_S
