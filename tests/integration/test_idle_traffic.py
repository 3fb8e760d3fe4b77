"""The traffic of an idle pool of real processes, with TCP's acks and keepalives, which the simulator does not have."""

import asyncio
from collections import deque
from pathlib import Path
from time import monotonic

import pytest
from namespaces import inside
from network_hosts import network_of

from mpreg_core import PLANES

pytestmark = [pytest.mark.integration, pytest.mark.namespaces, pytest.mark.slow, pytest.mark.timeout(400)]

NODES = 3
"""All pairs of three are neighbours, and connect on each plane. So a slow start leaves no further connections."""

BYTES_S_MAX = 350
"""Of a node, with IP headers. It has room for the probes and findings of a loaded machine."""

KEEPALIVES_S_MAX = 1.0
"""A node probes its eight outbound connections every 10 s, and the two inbound ones of the routing plane."""

WINDOW_S, PATIENCE_S = 40, 240
"""In a window, the checkups use each plane once."""

ESTABLISHED = "01"


def connections():
    rows = Path("/proc/thread-self/net/tcp").read_text().splitlines()
    return sum(row.split()[3] == ESTABLISHED for row in rows) // 2


def keepalives():
    names, counts, *_ = map(str.split, Path("/proc/thread-self/net/netstat").read_text().splitlines())
    return int(counts[names.index("TCPKeepAlive")])


def excess(rates):
    bytes_s, keepalives_s = rates
    return max(bytes_s / BYTES_S_MAX, keepalives_s / KEEPALIVES_S_MAX)


async def quietest_window():
    """Return a node's bytes and keepalives a second. Load adds traffic, so it waits for a quiet window."""
    from side_by_side.board import Board
    from side_by_side.mpreg import MpregPool
    from side_by_side.pool import loopback_bytes
    from side_by_side.work import form

    pool, samples, rates = MpregPool(Board(), 21_000), deque(maxlen=WINDOW_S + 1), []
    try:
        assert await form(pool, NODES) is not None
        deadline = monotonic() + PATIENCE_S
        while monotonic() < deadline and not (rates and excess(rates[-1]) <= 1):
            await asyncio.sleep(1)
            if connections() >= NODES * (NODES - 1) * len(PLANES):
                samples.append((monotonic(), loopback_bytes(), keepalives()))
            if len(samples) == samples.maxlen:
                seconds, *sent = (last - first for first, last in zip(samples[0], samples[-1], strict=True))
                rates.append([count / seconds / NODES for count in sent])
        assert rates, f"only {connections()} connections were opened"
        return min(rates, key=excess)
    finally:
        await pool.stop()


def test_an_idle_node_sends_few_bytes_and_keepalives(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[2] / "contrib" / "benchmarks")
    with network_of(["host"]) as hosts, inside(hosts.of["host"]):
        bytes_s, keepalives_s = asyncio.run(quietest_window())
    print(f"an idle node sends {bytes_s:.0f} bytes and {keepalives_s:.2f} keepalives a second")
    assert bytes_s <= BYTES_S_MAX
    assert keepalives_s <= KEEPALIVES_S_MAX
