"""The wake-ups and the CPU time that one operation costs a hub, if no other is in flight. Needs Linux.

    python contrib/benchmarks/lone_operations.py --security tls
    python contrib/benchmarks/lone_operations.py request --pause-ms 20

A wake-up is a voluntary context switch of a thread. Those of the disk threads include their waits for the device inside
a sync, which are printed first. Periodic work is included, so a long pause measures mostly that.
"""

import argparse
import asyncio
import os
import resource
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

import uvloop
from routing_comparison import PAYLOAD, MpregRequests
from three_nodes.comparison import ENGINES, SECURITY, compare, parser_of
from three_nodes.hubs import Hub, Hubs, Setup
from three_nodes.load import WARM_UP_S
from three_nodes.mpreg import Mpreg

ROWS = ("request", "write")
SECONDS, SYNCS = 2.0, 200
TICK_S = 0.004
"""After a tick of the kernel's clock, a write changes the time of its file. Some file systems sync that too."""


def waits_in_a_sync() -> float:
    """The voluntary context switches of a bare `fdatasync` on the disk of the hubs."""
    with tempfile.TemporaryFile(buffering=0) as file:
        file.write(bytes(SYNCS))
        os.fsync(file)
        before = resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw
        for offset in range(SYNCS):
            time.sleep(TICK_S)
            os.pwrite(file.fileno(), b"x", offset)
            os.fdatasync(file)
        return (resource.getrusage(resource.RUSAGE_THREAD).ru_nvcsw - before) / SYNCS - 1  # without the sleep


def totals_of(hub: Hub) -> dict[str, float]:
    """What a hub has used since its start."""
    by_thread = {
        int(file.parent.name): int(file.read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0])
        for file in Path(f"/proc/{hub.pid}/task").glob("*/status")
    }
    return {
        "wake-ups of the event loop": by_thread.pop(hub.pid),
        "wake-ups of other threads": sum(by_thread.values()),
        "CPU µs": 1e6 * hub.cpu_s(),
    }


async def repeat(operation: Callable[[], Awaitable[object]], seconds: float, pause_s: float) -> int:
    """Return the number of operations."""
    count, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        await operation()
        count += 1
        if pause_s:
            await asyncio.sleep(pause_s)
    return count


async def measure(options: argparse.Namespace, make: Mpreg | MpregRequests) -> dict[str, float]:
    """One run. The figures are for one operation, at the client's hub and as the mean of the others."""
    operation = partial(make.operate, "write", 0) if isinstance(make, Mpreg) else partial(make.request, PAYLOAD)
    own = make.program.hub if isinstance(make, Mpreg) else next(iter(make.hubs))
    await repeat(operation, WARM_UP_S, 0.0)
    before = {name: totals_of(hub) for name, hub in make.hubs.items()}
    count = await repeat(operation, options.seconds, options.pause_ms / 1000)
    figures: dict[str, float] = {}
    for name in sorted(make.hubs, key=lambda it: it != own):
        place, hubs = ("its hub", 1) if name == own else ("another hub", len(make.hubs) - 1)
        for what, total in totals_of(make.hubs[name]).items():
            figure = f"{place}, {what}"
            figures[figure] = figures.get(figure, 0.0) + (total - before[name][what]) / count / hubs
    return figures


async def compare_all(options: argparse.Namespace) -> None:
    """Print a table for each row."""
    print(f"a bare sync waits {waits_in_a_sync():.1f} times")
    for security in options.security:
        is_secure = security == "tls"
        for row in options.rows or ROWS:
            makes: list[Hubs] = (
                [Mpreg(Setup(is_secure, it)) for it in ENGINES] if row == "write" else [MpregRequests(Setup(is_secure))]
            )
            await compare(SECURITY[security], makes, {row: partial(measure, options)}, options)


if __name__ == "__main__":
    parser = parser_of(__doc__, ROWS, SECONDS)
    parser.add_argument("--pause-ms", type=float, default=0.0, help="between two operations (default: none)")
    uvloop.run(compare_all(parser.parse_args()))
