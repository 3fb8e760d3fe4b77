"""`tox -e swarm`: runs fresh seeds for a given time, or replays one."""

import argparse
import gc
import os
import random
import time
import traceback
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import count

from mpreg_testkit.sim.shrink import fewest
from mpreg_testkit.sim.watchdog import watched
from swarm.federation import Violation
from swarm.plan import DAY_S, ENGINES, Plan, draw
from swarm.run import Run

SHRINK_RUNS_MAX = 60
STUCK_S = 60.0
IDLE_DAY_TAKES_S = 3_600


def replay_command(plan: Plan) -> str:
    kept = "" if plan == draw(plan.seed, plan.engine) else f" --keep '{','.join(plan.parts)}'"
    return f"tox -e swarm -- --seed {plan.seed} --engine {plan.engine}{kept}"


def play(plan: Plan, say: Callable[[str], None] = lambda line: None) -> Violation | None:
    """Run a plan. A call that never returns, and an error of the swarm itself, fail this seed and not the search."""
    run = Run(plan, say)
    try:
        with watched(run, STUCK_S):
            return run.play()
    except Exception:
        return Violation("bug", traceback.format_exc())


def report(plan: Plan, shrinks: bool) -> str:
    """Why a plan fails, and the command that replays it. Empty if it passes."""
    gc.collect()
    violation = play(plan)
    if violation is None:
        return ""
    if shrinks:

        def fails(parts: list[str]) -> bool:
            return getattr(play(plan.keeping(parts)), "check", "") == violation.check

        plan = plan.keeping(fewest(plan.parts, fails, SHRINK_RUNS_MAX))
        violation = play(plan)
    return f"seed {plan.seed} ({plan.engine}, {plan.layout}): {violation}\n    {replay_command(plan)}"


def search(arguments: argparse.Namespace) -> int:
    """Run one seed after the other, and print each failure. Return their number."""
    first = random.randrange(10**9) if arguments.first is None else arguments.first
    seeds, end_s, done, failed = count(first), time.monotonic() + 60 * arguments.minutes, 0, 0
    running: set[Future[str]] = set()
    with ProcessPoolExecutor(arguments.jobs) as pool:
        while running or time.monotonic() < end_s:
            while len(running) < arguments.jobs and time.monotonic() < end_s:
                plan = draw(next(seeds), arguments.engine)
                if plan.idle_s >= DAY_S and time.monotonic() + IDLE_DAY_TAKES_S > end_s:
                    print(f"seed {plan.seed} is skipped: it idles for a day, which can take an hour", flush=True)
                else:
                    running.add(pool.submit(report, plan, arguments.shrink))
            ended, running = wait(running, return_when=FIRST_COMPLETED)
            done += len(ended)
            for failure in filter(None, (each.result() for each in ended)):
                failed += 1
                print(failure, flush=True)
    print(f"{done} seeds from {first}, {failed} failed")
    return failed


def main(words: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="tox -e swarm --", description="Runs the swarm simulation.")
    parser.add_argument("--minutes", type=float, default=2, help="how long to begin fresh seeds; default: 2")
    parser.add_argument("--engine", choices=ENGINES, default="", help="default: quorum for even seeds, else raft")
    parser.add_argument("--first", type=int, help="the first seed; default: random")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="how many at once; default: one for each core")
    parser.add_argument("--shrink", action=argparse.BooleanOptionalAction, help="default: yes, but not in a replay")
    parser.add_argument("--seed", type=int, help="replay this seed, and print its plan, its steps and all logs")
    parser.add_argument("--keep", help="with --seed: only these steps, workloads, settings and limits")
    arguments = parser.parse_args(words)
    if arguments.seed is None:
        arguments.shrink = arguments.shrink is not False
        return int(search(arguments) > 0)
    plan = draw(arguments.seed, arguments.engine)
    if arguments.keep is not None:
        parts = [name for name in arguments.keep.split(",") if name]
        if unknown := set(parts) - set(plan.parts):
            parser.error(f"--keep: expected some of {', '.join(plan.parts)}; got {', '.join(sorted(unknown))}")
        plan = plan.keeping(parts)
    if arguments.shrink:
        failure = report(plan, True)
    else:
        print(plan)
        failure = play(plan, print)
    print(failure or "all checks hold")
    return int(bool(failure))
