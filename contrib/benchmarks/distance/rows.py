"""The measurements. Each gets a running system and its network, and returns its figures by name."""

import asyncio
import time
from collections.abc import Sequence
from math import inf

from three_nodes.regions import Network

from distance import programs
from distance.systems import System, result_of

JOIN_BYTES, JOIN_TIMES_MAX = 6_000_000, 3
"""The size of the keys, and the wait for a join as a multiple of their time on the link."""

RAMP_S = 3.0
STREAMS = 30
TRANSFER_BYTES = 24 << 20


async def join(system: System, network: Network, seconds: float) -> dict[str, float]:
    """A hub joins one that has keys, and that goes on writing. The peer sends as many bytes."""
    if system.is_peer:
        await system.serve()
        (took_s,) = await system.run("us", programs.transfer_times, "body", JOIN_BYTES, 1)
        return {"s": took_s, "MB": network.sent_bytes() / 1e6}
    await system.run("us", programs.fill, JOIN_BYTES)
    writer = await system.begin("us", programs.longest_gap)
    await system.start_far()
    took_s = await system.run("eu", programs.catch_up_time, JOIN_TIMES_MAX * JOIN_BYTES * 8e-6 / network.way.mbit)
    await asyncio.sleep(RAMP_S)  # what is repeated, or stalls after the promotion, counts too
    return {"s": took_s, "MB": network.sent_bytes() / 1e6, "longest gap, s": await result_of(writer)}


async def beside_uploads(system: System, network: Network, seconds: float, uploads: int) -> dict[str, float]:
    """Small requests and items of other programs go in the direction of the uploads."""

    async def use() -> float:
        before, began_s = network.sent_bytes(), time.monotonic()
        await asyncio.sleep(seconds)
        return (network.sent_bytes() - before) * 8e-6 / (time.monotonic() - began_s) / network.way.mbit

    await system.serve()
    await system.begin("us", programs.keep_uploading, uploads)
    await asyncio.sleep(RAMP_S)
    times, ages, share = await asyncio.gather(
        system.run("us", programs.request_times, seconds), system.run("eu", programs.item_ages, 1, seconds), use()
    )
    return {
        "failures": (times + ages).count(inf),
        "requests p90, s": _quantile(times, 0.9),
        "items p90, s": _quantile(ages, 0.9),
        "link used, %": 100 * share,
    }


async def lossy_streams(system: System, network: Network, seconds: float) -> dict[str, float]:
    """Many streams of small items share the link."""
    await system.serve()
    ages = await system.run("us", programs.item_ages, STREAMS, seconds)
    return {"failures": ages.count(inf), "items p50, s": _quantile(ages, 0.5), "items p99, s": _quantile(ages, 0.99)}


async def rates(system: System, network: Network, seconds: float) -> dict[str, float]:
    """One transfer has the link to itself. The second of two counts, so TCP has left its slow start."""
    await system.serve()
    figures = {}
    for kind in ("stream", "body"):
        _, took_s = await system.run("us", programs.transfer_times, kind, TRANSFER_BYTES, 2)
        figures[f"{kind}, Mbit/s"] = TRANSFER_BYTES * 8e-6 / took_s
    return figures


async def decisions(system: System, network: Network, seconds: float) -> dict[str, float]:
    """A program in each region takes its turn. The figures are in round trips."""
    regions = [await system.run(region, programs.decision_times) for region in network.sites]
    return {
        f"{operation}, {which} region": pick(it[operation] for it in regions) / (2 * network.way.delay_ms / 1000)
        for operation in regions[0]
        for which, pick in (("best", min), ("worst", max))
    }


def _quantile(values: Sequence[float], share: float) -> float:
    return sorted(values)[int(share * len(values))]
