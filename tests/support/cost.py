"""Counts the bytecodes of a request, a write and a job.

    python tests/support/cost.py            records all counts anew
    python tests/support/cost.py request    prints those of one operation

Three hubs and two programs run in the swarm's simulated operating system, with the defaults, disks and the recorder. So
a count does not depend on the machine or on its load. It covers all Python code of those processes, libraries included,
and nothing of the simulator. It is the least of some rounds, so that periodic work does not enter.
"""

import gc
import json
import sys
import tempfile
from collections import Counter
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import Mock, patch

import anyio
from swarm.federation import formed
from swarm.plan import calm
from swarm.processes import Process

import mpreg_testkit

RECORD = Path(__file__).parents[1] / "cost" / "counts.json"
PYTHON = (3, 15)
"""The version whose counts are recorded. Each version has other bytecodes."""

SIMULATOR = (str(Path(__file__).parent), str(Path(mpreg_testkit.__file__).parent))
PAYLOAD = "x" * 126
OPERATIONS = ("request", "eventual write", "linearizable write", "linearizable write with raft", "job")
ROUNDS = 3
SHAPES = {"alone": (1, 8), "in a batch of 64": (64, 1)}
"""How many operations are in flight, and how often a round repeats that."""


class NoSnapshot:
    """Stands for the recorder's snapshot, which forks."""

    took_s = 0.0

    def __init__(self, *node):
        pass

    def poll(self):
        return True


@contextmanager
def counting(side_of):
    """Yield the number of bytecodes so far, by the side of the process that ran them."""
    counts = Counter()

    def counter(side):
        def count(frame, event, argument):
            counts[side] += event == "opcode"

        return count

    counters = {name: counter(side) for name, side in side_of.items()}

    def enter(frame, event, argument):
        if Process.current is None or frame.f_code.co_filename.startswith(SIMULATOR):
            return None
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        return counters[Process.current.name]

    before, collects = sys.gettrace(), gc.isenabled()
    gc.disable()  # it would run the finalizers of others
    sys.settrace(enter)
    try:
        yield counts
    finally:
        sys.settrace(before)
        if collects:
            gc.enable()


async def serve(client):
    async def echo(request):
        return request.payload

    await client.serve("echo", echo)


async def work(host):
    async with host.api.queue("jobs").work(ahead=64) as jobs:
        async for job in jobs:
            await job.ack()
            host.jobs_done += 1


async def operate(client, operation, slot):
    if operation == "request":
        await client.request("echo", PAYLOAD)
    elif operation == "job":
        await client.queue("jobs").put(PAYLOAD)
    else:
        await client.state.put(f"{operation[0]}{slot}", PAYLOAD, consistency=operation.split()[0])


async def batch(operation, size, client):
    async with anyio.create_task_group() as tasks:
        for slot in range(size):
            tasks.start_soon(operate, client, operation, slot)


class Bench:
    """A caller and a server at the first of three hubs."""

    def __init__(self, federation):
        self.federation, hubs = federation, federation.hubs
        self.caller, self.server = federation.client("caller", hubs[:1]), federation.client("server", hubs[:1])
        self.sides = {host.name: "hubs" if host in hubs else "programs" for host in federation.hosts}
        assert federation.wait(lambda: self.caller.is_running and self.server.is_running, 10)
        federation.call(self.server, serve)
        self.server.jobs_done = self.jobs = 0
        self.server.run(work)

    def play(self, operation, size, times):
        for _ in range(times):
            task = self.caller.process.spawn(partial(batch, operation, size, self.caller.api))
            self.jobs += size * (operation == "job")
            assert self.federation.wait(lambda task=task: task.done() and self.server.jobs_done == self.jobs, 10, 0.001)

    def count(self, operation, size, times):
        """Return the bytecodes of one operation at each side."""
        for _ in range(2):  # caches fill, and each key gets its owner
            self.play(operation, size, times)
        rounds = []
        for _ in range(ROUNDS):
            with counting(self.sides) as counts:
                self.play(operation, size, times)
            rounds.append(counts)
        return {side: round(min(each[side] for each in rounds) / (size * times)) for side in counts}


@contextmanager
def bench(engine, seed=0):
    with (
        tempfile.TemporaryDirectory() as folder,
        patch("mpreg_recorder.feature.Snapshot", NoSnapshot),
        patch("mpreg_recorder.feature.Saver", Mock(return_value=None)),
        formed(calm(seed, engine, "hubs:3", {"recorder.minutes": 5}), Path(folder)) as federation,
    ):
        yield Bench(federation)


def measure(name, seed=0):
    """Return the bytecodes of one of `OPERATIONS`, by its shape and the side."""
    operation, _, engine = name.partition(" with ")
    with bench(engine or "quorum", seed) as made:
        return {
            f"{shape}, {side}": count
            for shape, (size, times) in SHAPES.items()
            for side, count in sorted(made.count(operation, size, times).items())
        }


def record():
    if sys.version_info[:2] != PYTHON:
        sys.exit("cost: expected Python {}.{}, got {}.{}; use that one".format(*PYTHON, *sys.version_info[:2]))
    before = json.loads(RECORD.read_text()) if RECORD.exists() else {}
    counts = {name: measure(name) for name in OPERATIONS}
    for name, measured in counts.items():
        for how, count in measured.items():
            print(f"{count:9,}  {count / before.get(name, {}).get(how, count):.3f} times  {name} {how}")
    RECORD.write_text(json.dumps(counts, indent=2) + "\n")


if __name__ == "__main__":
    if len(sys.argv) > 1:
        print(json.dumps(measure(sys.argv[1])))
    else:
        record()
