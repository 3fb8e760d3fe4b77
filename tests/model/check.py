"""Checks the model of the engine `quorum`, quorum.pml, with spin: `tox -e model`.

A search visits every state within its bounds, and must reach the situations that it lists. A search without a safety
rule must find a fault.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

MODEL = Path(__file__).with_name("quorum.pml")
PROGRAMS = ("spin", "gcc")
MEMORY_MB_MAX = 2_800
DEPTH_MAX = 10_000
SECONDS_MAX = 1_800


@dataclass(frozen=True)
class Bounds:
    """The bounds of a search. The header of the model explains them. Nodes are the letters a to d."""

    voters: tuple[str, ...] = ("bcd", "acd", "abc")
    proposers: str = "ad"
    instances: int = 1
    ballots: int = 2
    timeouts: int = 0
    crashers: str = ""
    loses_disk: bool = False
    slow_disk: bool = False
    late_pages: int = 0
    resends: bool = False
    long_waits: int = 0
    manual: bool = False
    refusals: int = 0

    def defines(self) -> list[str]:
        """Return the bounds as options of spin."""
        assert len(self.voters) <= 3, "the model has three epochs"
        assert self.instances <= 2, "the model learns only the first instance"
        assert self.ballots + self.instances <= 6, "the model delivers five Accepts"
        values = {name: value for name, value in vars(self).items() if name != "voters"}
        values |= {f"voters_{epoch}": ids for epoch, ids in enumerate((*self.voters, "", "")[:3], start=2)}
        values["last_epoch"] = len(self.voters) + 1
        return [f"-D{name.upper()}={_number(value)}" for name, value in values.items()]


def _number(value: str | int) -> int:
    return sum(1 << "abcd".index(node) for node in value) if isinstance(value, str) else int(value)


@dataclass(frozen=True)
class Search:
    """One run of the checker. With `without`, a rule of the model is removed, and the property `breaks` must fail."""

    name: str
    bounds: Bounds
    reaches: tuple[str, ...] = ()
    without: str = ""
    breaks: str = ""
    is_quick: bool = False

    def defines(self) -> list[str]:
        """Return the options of spin. `survival` would fail before `agreement` does, so it may be switched off."""
        removed = [f"-DWITHOUT_{self.without}"] if self.without else []
        return self.bounds.defines() + removed + (["-DONLY_AGREEMENT"] if self.breaks == "agreement" else [])


@dataclass(frozen=True)
class Result:
    """The output of the verifier. `broken` is the assertion that failed."""

    states: int
    broken: str
    is_exhaustive: bool
    reached: frozenset[str]


def _without(rule: str, bounds: Bounds, breaks: str = "survival", *, is_quick: bool = False) -> Search:
    return Search(f"without-{rule.lower().replace('_', '-')}", bounds, (), rule, breaks, is_quick)


ONE_CHANGE = Bounds(voters=("bcd", "acd"))
NO_CHANGE = Bounds(voters=("bcd",))
CHANGED = ("decision in the last epoch", "all last voters active after a decision")
CONTESTED = (*CHANGED, "value of another proposer completed", "value of the first epoch decided in the last")
REPEATED = ("decision in round 0", "decision lost in a crash", "round 0 after two changes and a crash")

SEARCHES = (
    Search("all", Bounds(instances=2, crashers="d"), CONTESTED + REPEATED),
    Search("two-changes", Bounds(), (*CONTESTED, "start from one active voter"), is_quick=True),
    Search("repeated-write", Bounds(instances=2, ballots=1, crashers="ad"), CHANGED + REPEATED, is_quick=True),
    Search("three-ballots", Bounds(ballots=3), CONTESTED),
    Search("timeout", replace(ONE_CHANGE, ballots=3, timeouts=1), CONTESTED),
    Search("late-messages", replace(ONE_CHANGE, late_pages=1, resends=True), (*CONTESTED, "start from a late page")),
    Search(
        "late-page",
        Bounds(proposers="d", instances=2, late_pages=1, manual=True),
        (*CHANGED, "decision in round 0", "start from a late page", "no-op adopted"),
    ),
    Search("long-wait", Bounds(long_waits=1), CONTESTED),
    Search("two-and-four-voters", Bounds(voters=("bd", "abcd", "acd")), (*CONTESTED, "value out of reach")),
    Search("slow-disk", replace(ONE_CHANGE, slow_disk=True, crashers="abcd"), CONTESTED),
    Search(
        "lost-disk",
        Bounds(voters=("cd", "bcd", "acd"), crashers="c", loses_disk=True),
        (*CONTESTED, "decision with a readmitted voter"),
    ),
    Search("manual", Bounds(manual=True), (*CONTESTED, "no-op adopted")),
    Search(
        "refusals",
        replace(ONE_CHANGE, proposers="d", ballots=3, manual=True, refusals=2),
        (*CHANGED, "rejection", "value out of reach"),
    ),
    # The first three rules are those that mended the double decision after a change of voters.
    _without("EPOCH_ROUNDS", replace(ONE_CHANGE, ballots=3), "agreement", is_quick=True),
    _without("END_OF_ROUND_ZERO", replace(ONE_CHANGE, instances=2)),
    _without("EPOCH_OF_DECISION", Bounds(voters=("bc", "a", "ac"), instances=2)),
    _without("CARRIED_PROMISES", replace(ONE_CHANGE, long_waits=1), is_quick=True),
    _without("EARLIER_NOOP", replace(ONE_CHANGE, proposers="d", manual=True)),
    _without("SEAL", replace(ONE_CHANGE, ballots=1)),
    _without("INTERSECTION", replace(ONE_CHANGE, ballots=1)),
    _without("ADOPTION", replace(ONE_CHANGE, ballots=1)),
    _without("FETCH", replace(ONE_CHANGE, ballots=1, instances=2)),
    _without("SILENCE_AFTER_LOSS", replace(ONE_CHANGE, ballots=1, crashers="b", loses_disk=True)),
    _without("BOOT_IN_BALLOT", replace(NO_CHANGE, proposers="d", crashers="d", slow_disk=True)),
    _without("DURABLE_PROMISES", replace(NO_CHANGE, crashers="b"), "agreement"),
)


def parse(output: str) -> Result:
    """Read the verifier's output. It is exhaustive only if it stored whole states, and hit no limit."""
    states = re.search(r"^\s*([\d.e+]+) states, stored", output, re.MULTILINE)
    broken = re.search(r"assertion violated (.+?) \(at depth", output)
    limits = ("Search not completed", "max search depth too small", "MEMLIM", "out of memory", "VECTORSZ")
    is_whole = "Full statespace search for:" in output and re.search(r"errors: 0$", output, re.MULTILINE)
    return Result(
        states=int(float(states[1])) if states else 0,
        broken=broken[1] if broken else "",
        is_exhaustive=bool(states and is_whole) and not any(limit in output for limit in limits),
        reached=frozenset(re.findall(r"^reached: (.+)$", output, re.MULTILINE)),
    )


def complaint(search: Search, result: Result) -> str:
    """Return what is wrong with the result of a search, or an empty string."""
    if result.broken != search.breaks:
        return f"expected {search.breaks or 'no property'} to fail, but {result.broken or 'none'} did"
    if not search.breaks and not result.is_exhaustive:
        return "the search did not visit every state"
    missing = sorted(set(search.reaches) - result.reached)
    return f"never reached: {'; '.join(missing)}" if missing else ""


def _call(folder: str, *command: str, check: bool = True) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
    if check and done.returncode:
        raise SystemExit(f"{' '.join(command)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout + done.stderr


def _cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def run(search: Search, *, is_verbose: bool = False) -> bool:
    """Build the verifier, run it, and print the result. True if it is the expected one."""
    started = _cpu_seconds()
    with tempfile.TemporaryDirectory() as folder:
        shutil.copy(MODEL, folder)
        _call(folder, "spin", *search.defines(), "-a", MODEL.name)
        options = ["-DSAFETY", "-DNOREDUCE", "-DNOFAIR", "-DPRINTF", f"-DMEMLIM={MEMORY_MB_MAX}"]
        _call(folder, "gcc", "-O0" if search.breaks else "-O1", "-w", *options, "-o", "pan", "pan.c")
        # A run ends when the bounds are used up, which is no deadlock (-E). The size of the table (-w) loses no state.
        output = _call(folder, "./pan", "-E", "-n", f"-m{DEPTH_MAX}", "-w24", check=False)
        result = parse(output)
        wrong = complaint(search, result)
        verdict = f"FAILED: {wrong}" if wrong else f"finds that {result.broken} fails" if result.broken else "holds"
        seconds = _cpu_seconds() - started
        print(f"{search.name:<32}{result.states:>11,} states {seconds:4.0f} CPU s  {verdict}", flush=True)
        if result.broken and (wrong or is_verbose):
            steps = _call(folder, "spin", *search.defines(), "-DREPLAY", "-t", "-T", "-B", MODEL.name, check=False)
            print(*(f"    {line}" for line in steps.splitlines() if re.match(r"[a-d] |epoch ", line)), sep="\n")
        elif wrong:
            print(output)
        elif is_verbose:
            print(*(f"    reached: {each}" for each in sorted(result.reached)), sep="\n")
    return not wrong


def main(arguments: list[str]) -> int:
    """Run the selected searches. Without the checker, name what is skipped."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"searches to run: {', '.join(each.name for each in SEARCHES)}")
    parser.add_argument(
        "--quick", action="store_true", help="run only the searches that a change of `quorum` gets in CI"
    )
    parser.add_argument("--verbose", action="store_true", help="print the situations reached, and each fault's steps")
    options = parser.parse_args(arguments)
    if unknown := set(options.names) - {each.name for each in SEARCHES}:
        parser.error(f"no such search: {', '.join(sorted(unknown))}")
    named = [each for each in SEARCHES if not options.names or each.name in options.names]
    selected = [each for each in named if each.is_quick or not options.quick]
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        for search in selected:
            print(f"SKIPPED {search.name}: needs {' and '.join(missing)}; Debian has a package of that name")
        return 0
    failed = [search for search in selected if not run(search, is_verbose=options.verbose)]
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
