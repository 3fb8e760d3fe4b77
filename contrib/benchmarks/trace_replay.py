"""Replays slices of a trace between real processes: mpreg beside HAProxy, the ideal queue and `mpreg simulate`.

    python contrib/benchmarks/trace_replay.py TRACE.csv                                 # all cases, about 8 minutes
    python contrib/benchmarks/trace_replay.py TRACE.csv --layout one --load 0.6 --no-limit    # one case

It needs `haproxy`. The default columns are those of AzureLLMInferenceTrace_conv.csv in Azure/AzurePublicDataset
(CC BY 4.0): a request takes 0.2 ms for each context token, and 8 ms for each generated one.

Six servers have four slots each, and two of them are half as fast. The arrivals of a slice are scaled to the load, and
a caller gives up after 20 s. HAProxy and the ideal queue always know the slots. HAProxy refuses after a wait of 8 s.

Layouts, all on loopback:
  one      one hub
  regions  two regions with three servers each, and all callers in the first
  hubs     three hubs of one region, each with two servers and a third of the callers

Columns:
  p50, p99   time to the first item, of the successes
  timeouts   requests that failed after 19 s or more
  urgent ok  successes among the requests with a higher priority
  left       successes that the other region served
  lag, hub   p99 of the callers' lateness, and of a trivial request to the hub. If either nears p50, the machine was
             short of CPU: lower --jobs.
"""

import argparse
import asyncio
import sys
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from multiprocessing import get_context
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

from model_servers.balancers import Federation, haproxy_program
from model_servers.cases import CASES, HOME, LAYOUTS, TIMEOUT_S, Case
from model_servers.ways import WAYS, Job, Measured, replay
from published.recording import record
from three_nodes.trio import Unavailable, free_ports

from mpreg_core import MpregError
from mpreg_testkit import installed_parts
from mpreg_testkit.sim.report import quantile
from mpreg_testkit.traces.ideal import ideal_queue
from mpreg_testkit.traces.model import Request
from mpreg_testkit.traces.reader import read_trace
from mpreg_testkit.traces.replay import Replay
from mpreg_testkit.traces.report import figures
from mpreg_testkit.traces.setup import Columns, Setup, read_setup

AZURE = Columns(
    arrival="TIMESTAMP", cost="0.2ms * ContextTokens + 8ms * GeneratedTokens", first_item="0.2ms * ContextTokens + 8ms"
)
ALL_WAYS = (*WAYS, "simulated")
LAG_S_MAX = 0.1

Slice = tuple[Case, int]
"""A case, and the number of rows before its slice."""


def run_job(job: Job, ways: Sequence[str]) -> dict[str, Measured]:
    """Run in a worker process."""
    found = asyncio.run(replay(job, ways))
    lag_s = max(quantile(each, 0.99) or 0.0 for it in found.values() for each in (it.lags_s, it.pings_s))
    doubt = f", but the machine lagged by {lag_s:.2f} s: lower --jobs" if lag_s > LAG_S_MAX else ""
    print(f"{job.name} is done{doubt}", file=sys.stderr)
    return found


async def measure(
    slices: Mapping[Slice, Sequence[Request]], ways: Sequence[str], jobs: int
) -> dict[Slice, dict[str, Measured]]:
    """Replay `jobs` slices at a time, each in a process. Those of one case share a federation."""
    async with AsyncExitStack() as stack:
        cases = dict.fromkeys(case for case, _ in slices)
        federations = {case: await stack.enter_async_context(Federation(case)) for case in cases}
        pool = ProcessPoolExecutor(jobs, get_context("spawn"))
        stack.callback(pool.shutdown, cancel_futures=True)
        running = []
        for number, ((case, _), requests) in enumerate(slices.items(), 1):
            entries = federations[case].entries
            job = Job(f"slice-{number}-of-{len(slices)}", case, requests, entries, free_ports(1)[0])
            running.append(asyncio.wrap_future(pool.submit(run_job, job, ways)))
        return dict(zip(slices, await asyncio.gather(*running), strict=True))


def cells(case: Case, skip: int, way: str, it: Measured, ideal: Measured) -> dict[str, str]:
    """Return one row of the table."""

    def shown(value: float | None, factor: float, digits: int) -> str:
        return "" if value is None else f"{value * factor:.{digits}f}"

    run, ideal_ms = figures(way, it.results), figures(way, ideal.results)["request_ms_p99"]
    failed = run["requests_failed"]
    return {
        "case": case.name,
        "slice": str(skip),
        "way": way,
        "requests": str(run["requests"]),
        "ok, %": shown(run["success_share"], 100, 1),
        "urgent ok, %": shown(run["priorities"].get("1", {}).get("success_share"), 100, 1),
        "timeouts, %": shown(failed.get("timeout", 0) / run["requests"], 100, 1),
        "p50, s": shown(run["request_ms_p50"], 0.001, 3),
        "p99, s": shown(run["request_ms_p99"], 0.001, 2),
        "p99 / ideal": shown(run["request_ms_p99"], 1 / ideal_ms, 2) if ideal_ms else "",
        "left, %": shown(run["left_region_share"], 100, 0),
        "lag, ms": shown(quantile(it.lags_s, 0.99), 1000, 0),
        "hub, ms": shown(quantile(it.pings_s, 0.99), 1000, 0),
        "other errors": ", ".join(f"{failed[code]} {code}" for code in failed if code not in ("timeout", "overloaded")),
    }


def record_run(case: Case, way: str, it: Measured) -> None:
    """Hand the main figures of a slice to `publish.py`."""
    run = figures(way, it.results)
    record(f"{case.name}: ok, %", way, 100 * run["success_share"])
    if run["success_share"]:
        for rank in ("p50", "p99"):
            record(f"{case.name}: {rank}, s", way, run[f"request_ms_{rank}"] / 1000)


def print_table(rows: Sequence[Mapping[str, str]]) -> None:
    """Print Markdown, without the columns that are empty."""
    widths = {name: max(len(name), most) for name in rows[0] if (most := max(len(row[name]) for row in rows))}
    for row in ({name: name for name in widths}, {name: "-" * width for name, width in widths.items()}, *rows):
        print("|", " | ".join(row[name].ljust(width) for name, width in widths.items()), "|")


def arguments() -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("trace", type=Path)
    parser.add_argument("--setup", type=Path, help="a file of `mpreg simulate --setup`; only its `columns` count")
    parser.add_argument("--slices", type=int, nargs="+", default=(3000, 8000, 13000), help="rows before each slice")
    parser.add_argument("--seconds", type=float, default=50.0, help="of each slice")
    parser.add_argument("--ways", nargs="+", choices=ALL_WAYS, default=ALL_WAYS)
    parser.add_argument("--jobs", type=int, default=3, help="slices that run at the same time")
    one = parser.add_argument_group("a case of your own, instead of all")
    one.add_argument("--layout", nargs="+", choices=LAYOUTS, help="default: one")
    one.add_argument("--load", type=float, help="share of the capacity; default: 0.85")
    one.add_argument("--no-limit", action="store_true", help="do not tell mpreg the slots")
    one.add_argument("--urgent", type=float, default=0.0, help="share of the requests with a higher priority")
    args = parser.parse_args()
    if args.jobs < 1 or min(args.slices) < 0 or not 0 <= args.urgent <= 1:
        parser.error("expected --jobs of 1 or more, --slices of 0 or more, and --urgent from 0 to 1")
    return args


def main() -> None:
    """Measure, and print a table."""
    args = arguments()
    cases: Sequence[Case] = CASES
    if args.layout or args.load or args.no_limit or args.urgent:
        cases = [Case(it, args.load or 0.85, not args.no_limit, args.urgent) for it in args.layout or ["one"]]
    try:
        if "haproxy" in args.ways:
            haproxy_program()
        columns = read_setup(args.setup).columns if args.setup else AZURE
        trace = read_trace(args.trace, Setup(columns=columns, callers=(HOME,)))
        slices = {(it, skip): it.slice_of(trace, skip, args.seconds) for skip in args.slices for it in cases}
    except (MpregError, Unavailable, ValueError) as error:
        sys.exit(str(error))
    real = [it for it in WAYS if it in args.ways]
    measured = asyncio.run(measure(slices, real, args.jobs)) if real else {}
    rows = []
    for case in cases:
        for skip in args.slices:
            requests, ways = slices[case, skip], measured.get((case, skip), {})
            if "simulated" in args.ways:
                ways["simulated"] = Measured(Replay(requests, case.setup, installed_parts()).play())
            ways["ideal"] = Measured(ideal_queue(requests, case.setup.each_instance(), TIMEOUT_S))
            for way, it in ways.items():
                rows.append(cells(case, skip, way, it, ways["ideal"]))
                record_run(case, way, it)
    print_table(rows)


if __name__ == "__main__":
    main()
