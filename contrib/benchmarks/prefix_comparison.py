"""Replays conversations against model servers with prefix caches: mpreg's gateway beside vLLM's and SGLang's routers.

    python contrib/benchmarks/prefix_comparison.py TRACE.jsonl                       # all cases, about 12 minutes
    python contrib/benchmarks/prefix_comparison.py TRACE.jsonl cache --tenths 7 --jobs 1    # the ways in turn

The trace has the form of conversation_trace.jsonl in kvcache-ai/Mooncake (FAST25-release/traces, Apache-2.0). A run
takes every tenth conversation of the whole trace, so that their turns stay together. Eight instances have four slots
and a cache of 1,000 blocks each. Their speed is scaled so that round robin would have the case's load.

Cases:
  cache    one router, at 80 % load. `prefix` gets a header with the affinity, and `openai` only the request.
  unique   the same, but no two prompts share a prefix
  regions  two regions 150 ms apart, each with a router, four instances and half of the conversations. One has 110 % of
           its capacity while the other has 40 %, and they swap at half time. Only mpreg uses the other region.
  tenants  one gateway with tokens. The measured tenant has 20 % of the capacity, and another sends 320 %.

A wait is the time to the first token, less the request's own prefill. A failed request counts with its timeout. The lag
is how late the callers sent: above 20 ms, the machine was short of CPU, so lower --jobs.

The peers are $VLLM_ROUTER and $SGLANG_ROUTER, or else `vllm-router` and `sglang-router` on the PATH. A missing one is
skipped. They run in a network namespace with only loopback. That and the case `regions` need root and iproute2.
"""

import argparse
import asyncio
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).parent))

from prefix_caches import workloads
from prefix_caches.routers import OPENAI, PEERS
from prefix_caches.runs import ALONE, Measured, replay
from prefix_caches.workloads import Request, Workload
from three_nodes.comparison import Table
from three_nodes.regions import two_regions
from three_nodes.trio import Unavailable

from mpreg_testkit.sim.report import quantile

SECONDS, TIMEOUT_S = 45.0, 20.0
"""A longer run has slower instances, and so a longer timeout."""


class Case(NamedTuple):
    """A workload, the ways to route it, and the round trip between its regions."""

    workload: Callable[[Sequence[Request], int, float], Workload]
    ways: tuple[str, ...]
    round_trip_ms: float = 0.0


CASES = {
    "cache": Case(workloads.shared, ("nearest", "prefix", OPENAI, *PEERS)),
    "unique": Case(workloads.unique, ("nearest", "prefix")),
    "regions": Case(workloads.regions, ("nearest", "prefix", *PEERS), 150.0),
    "tenants": Case(workloads.tenants, (ALONE, "nearest", "fair-shares")),
}


def figures_of(measured: Measured) -> dict[str, float]:
    """Return the figures of one run."""

    def ms(values_s: Sequence[float], share: float) -> float:
        return quantile([1000 * it for it in values_s], share) or 0.0

    results, flood = measured
    firsts_s = [it.first_s for it in results]
    figures = {
        "p50, ms": ms(firsts_s, 0.5),
        "p99, ms": ms(firsts_s, 0.99),
        "p99 of the wait, ms": ms([it.first_s - it.prefill_s for it in results], 0.99),
        "hits, %": 100 * sum(it.hits for it in results) / sum(it.blocks for it in results),
        "failed, %": 100 * sum(bool(it.error) for it in results) / len(results),
        "p99 of the lag, ms": ms([it.lag_s for it in results], 0.99),
    }
    if flood:
        figures["flood served, %"] = 100 * sum(not it.error for it in flood) / len(flood)
    return figures


def compare(name: str, loads: Sequence[Workload], options: argparse.Namespace) -> None:
    """Replay the workloads of a case, and print each run and then the table. Raises `Unavailable`."""
    case, table = CASES[name], Table()
    ways = [it for it in case.ways if it in options.ways]
    timeout_s = TIMEOUT_S * max(1.0, options.seconds / SECONDS)
    for tenth, workload in zip(options.tenths, loads, strict=True):
        for first in range(0, len(ways), options.jobs):
            with two_regions(case.round_trip_ms) as sites:
                used = {region: sites[region] for region in workload.requests}
                found = asyncio.run(replay(ways[first : first + options.jobs], workload, used, timeout_s))
            for way, measured in found.items():
                figures, errors = figures_of(measured), Counter(it.error for it in measured.results if it.error)
                cells = [f"{figure}: {value:.1f}" for figure, value in figures.items()]
                cells += [f"{error}: {count}" for error, count in errors.items()]
                print(f"{name}, tenth {tenth}, {way}", *cells, sep=" | ", file=sys.stderr)
                for figure, value in figures.items():
                    table.add(f"{name}: {figure}", way, value, is_peer=way in (*PEERS, ALONE))
    table.print()


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    ways = list(dict.fromkeys(way for it in CASES.values() for way in it.ways))
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trace", type=Path)
    parser.add_argument("cases", nargs="*", choices=[*CASES, []], metavar="CASE", help=", ".join(CASES))
    parser.add_argument("--tenths", type=int, nargs="+", choices=range(10), default=(0, 1, 2), help="one for each run")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="of each run (default: %(default)s)")
    parser.add_argument("--ways", nargs="+", choices=ways, default=ways)
    parser.add_argument("--jobs", type=int, default=5, help="ways that run at the same time (default: %(default)s)")
    options = parser.parse_args()
    if options.jobs < 1 or options.seconds <= 0:
        parser.error("expected --jobs of 1 or more, and --seconds above 0")
    return options


def main() -> None:
    """Measure the chosen cases."""
    options = arguments()
    try:
        trace = workloads.read_trace(options.trace)
        loads = {
            name: [CASES[name].workload(trace, tenth, options.seconds) for tenth in options.tenths]
            for name in options.cases or CASES
        }
    except (OSError, ValueError) as error:
        sys.exit(str(error))
    for name, each in loads.items():
        try:
            compare(name, each, options)
        except Unavailable as reason:
            print(f"without {name}: {reason}", flush=True)


if __name__ == "__main__":
    main()
