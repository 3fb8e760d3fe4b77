"""CPU time, frames and bytes of idle nodes, beside those of a release. For Linux.

    python contrib/benchmarks/idle_cost.py PYTHON

PYTHON is the interpreter of the installed release. Two trees of seven nodes run side by side, one of each installation,
so other programs of the machine disturb both alike. Each node is a process with a data directory. The CPU time is that
of all its threads.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

SETTLE_S, REST_S = 60.0, 300.0
LOOPBACK = os.environ.get("LOOPBACK", "127.0.0")
"""The first three parts of the addresses that the nodes listen on."""

PORTS = {
    f"{plane}_port": 21_000 + at for at, plane in enumerate(("listen", "gossip", "membership", "consensus", "routing"))
}
METRICS_PORT = 21_009
TREE = {"planet": "", "eu": "planet", "us": "planet", "eu-1": "eu", "eu-2": "eu", "us-1": "us", "us-2": "us"}
TIERS = {"": "global", "planet": "regional"}
COUNTERS = {"frames": ("datagrams_out", "frames_out"), "bytes": ("bytes_out",)}


def start(stack: ExitStack, python: str, folder: Path, first: int) -> dict[str, int]:
    """Start a tree with this interpreter. Return the process id of each host."""
    hosts = {node: f"{LOOPBACK}.{first + number}" for number, node in enumerate(TREE)}
    found = {}
    for node, parent in TREE.items():
        own = {
            "id": node,
            "hub_tier": TIERS.get(parent, "local"),
            "region": node[:2],
            "data_dir": str(folder / str(first)),
        }
        config = {
            "node": own | ({"parent_hub": parent} if parent else {}),
            "federation": {"peers": {parent: {"host": hosts[parent], **PORTS}} if parent else {}},
            "network": {"listen_host": hosts[node], **PORTS},
            "monitoring": {"metrics_port": METRICS_PORT},
        }
        file = folder / f"{hosts[node]}.yaml"
        file.write_text(json.dumps(config))
        command = (python, "-P", "-m", "mpreg_cli", "run", "--config", str(file))
        process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
        stack.callback(process.kill)
        found[hosts[node]] = process.pid
    return found


def processor_ms(tree: dict[str, int]) -> float:
    """Of all nodes, since they started."""
    clocks = (~pid << 3 | 2 for pid in tree.values())  # as clock_getcpuclockid(3) makes them
    return sum(map(time.clock_gettime_ns, clocks)) / 1e6


def sent(tree: dict[str, int]) -> dict[str, float]:
    """The frames and bytes of all nodes, since they started."""
    opener, pages = urllib.request.build_opener(urllib.request.ProxyHandler({})), ""
    for host in tree:
        with opener.open(f"http://{host}:{METRICS_PORT}/metrics") as answer:
            pages += answer.read().decode()
    return {
        what: sum(
            float(it) for name in names for it in re.findall(rf"^mpreg_transport_{name}_total\S* (\S+)", pages, re.M)
        )
        for what, names in COUNTERS.items()
    }


def measure(release: str) -> None:
    """Print a line for each figure."""
    with TemporaryDirectory() as name, ExitStack() as stack:
        folder = Path(name)
        trees = start(stack, release, folder, 101), start(stack, sys.executable, folder, 111)
        time.sleep(SETTLE_S)
        begin = [sent(tree) | {"processor ms": processor_ms(tree)} for tree in trees]
        time.sleep(REST_S)
        end = [{"processor ms": processor_ms(tree)} | sent(tree) for tree in trees]
    for what in end[0]:
        before, now = ((last[what] - first[what]) / REST_S / len(TREE) for first, last in zip(begin, end, strict=True))
        print(f"{what} of a node in a second: {before:.2f} in the release, {now:.2f} now, {now / before - 1:+.1%}")


def main() -> None:
    """Measure as often as asked."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("release", metavar="PYTHON")
    parser.add_argument("--runs", type=int, default=1, help="each takes six minutes")
    given = parser.parse_args()
    for _ in range(given.runs):
        measure(given.release)


if __name__ == "__main__":
    main()
