"""`tox -e mutants`: plants single mistakes in the code, and prints those that no test notices.

pytest starts and collects once. For each mistake it forks. The child gives new code to one function, and runs the tests
that reach the changed block until one fails. No file changes, so nothing is left behind if a run is interrupted.

To know which tests reach a block, each test runs once with a probe in every block. pytest's cache keeps the answer
until the part's code or the file of the test changes.
"""

import argparse
import builtins
import gc
import hashlib
import json
import os
import random
import resource
import shlex
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

import pytest
from distributions import PROJECT
from mutations import ROOT, Change, Code, Finder, give

# They run on a developer's or an operator's machine, and not in a node.
TOOLS = ("mpreg-cli", "mpreg-testkit")
NODE = "plugins/mpreg-node/mpreg_node"
WHOLE_NODES = "tests/unit/[fk]*"  # `kernel` and `features`: the tests of both run whole nodes
# Proxies, shortcuts and shared limits are tested from outside the node.
REQUESTS = (
    f"{WHOLE_NODES} tests/unit/api/test_proxies.py tests/sim/test_proxied_requests.py tests/sim/test_shortcuts.py"
    " tests/swarm/test_listener_searches.py tests/swarm/test_shared_limits.py"
)
# Folder or file -> patterns of its tests. Only these and `SWARM` count. The first match holds.
PARTS = {
    **{f"{NODE}/{half}/swap": "tests/sim/test_swap.py" for half in ("features", "builtin")},
    **{
        f"{NODE}/{half}/{name}": f"tests/unit/features/{name}"
        for half in ("features", "builtin")
        for name in ("backup", "locks", "operations")
    },
    f"{NODE}/features/probes/health.py": "tests/unit/observe",
    f"{NODE}/wire/directory_rows.py": WHOLE_NODES,
    f"{NODE}/plugins/resolve.py": "tests/unit/config",
    f"{NODE}/kernel/journal.py": "tests/unit/[fkrs]*",
    f"{NODE}/features/shared/journaled_store.py": "tests/unit/[fkrs]*",
    f"{NODE}/kernel": WHOLE_NODES,
    f"{NODE}/features/requests": REQUESTS,
    f"{NODE}/features": WHOLE_NODES,
    f"{NODE}/security/jwt.py": "tests/unit/tokens",
    f"{NODE}/security/token_files.py": "tests/unit/tokens",
    **{f"{NODE}/{name}": f"tests/unit/{name}" for name in ("config", "crdt", "observe", "runtime", "security", "wire")},
    f"{NODE}/storage": "tests/unit/[rs]*",
    f"{NODE}/plugins": "tests/unit/discovery",
    f"{NODE}/api": "tests/unit/[af]*",  # a node's views of requests and clusters are tested beside those features
    "plugins/mpreg-client": "tests/unit/client",
    **{f"mpreg_core/{name}": "tests/unit/client" for name in ("api", "frames", "sockets", "errors.py", "names.py")},
    "mpreg_core/backoff.py": "tests/unit/test_backoff.py",
    "mpreg_core/toolbox/pause_guard.py": "tests/unit/plugins/detector_*",
    "mpreg_core/toolbox/routing.py": "tests/unit/plugins/routing_*",
    "mpreg_core/toolbox/outliers.py": WHOLE_NODES,
    "mpreg_core/toolbox": "tests/unit/plugins/toolbox",
    **{
        f"plugins/{path.name}": f"tests/unit/plugins/{path.name.removeprefix('mpreg-').replace('-', '_')}"
        for path in sorted(ROOT.glob("plugins/mpreg-*"))
        if path.name not in (*TOOLS, "mpreg-client", "mpreg-node")
    },
    "plugins/mpreg-balancer-nearest": "tests/unit/features/requests",
}
SWARM = ROOT / "tests/swarm/test_fixed_seeds.py"  # its seeds run whole nodes and clients, so they count for every part
SEEDS_MAX = 4  # the quickest that reach a block: all seeds would cost each survivor minutes
# If a test takes so much longer than without the mistake, it loops or waits for ever: the mistake is caught.
CPU_S = 5.0
WAIT_S = 20.0
PROBE_S = 300  # a test that takes longer without a mistake is left out
MEMORY_BYTES = 4 << 30
FAILED = 2


class Seen(NamedTuple):
    """What one test does without a mistake."""

    seconds: float
    passed: bool
    blocks: list[str]


class Children:
    """Runs work in forked processes, some side by side. Each has a temporary folder of its own."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.running: dict[int, tuple[int, str]] = {}

    def run(self, works: Iterable[Callable[[], bool]]) -> Iterator[tuple[int, bool]]:
        """The index of each work and whether it returned True, in the order in which they end."""
        try:
            for index, work in enumerate(works):
                if len(self.running) >= self.count:
                    yield self.reap()
                self.start(index, work)
            while self.running:
                yield self.reap()
        finally:
            for pid in list(self.running):
                self.end(pid)

    def start(self, index: int, work: Callable[[], bool]) -> None:
        folder = tempfile.mkdtemp(prefix="mutant")
        pid = os.fork()
        if pid == 0:
            status, stderr = FAILED, os.dup(2)
            try:
                os.setpgid(0, 0)
                tempfile.tempdir = folder
                resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
                for stream in (1, 2):
                    os.dup2(os.open(os.devnull, os.O_WRONLY), stream)
                status = 0 if work() else 1
            except BaseException:
                os.write(stderr, traceback.format_exc().encode())
            finally:
                os._exit(status)
        self.running[pid] = (index, folder)

    def reap(self) -> tuple[int, bool]:
        pid, status = os.waitpid(-1, 0)
        index, _ = self.running[pid]
        self.end(pid)
        if os.waitstatus_to_exitcode(status) == FAILED:
            raise RuntimeError("the work itself failed, and not a test; the traceback is above")
        return index, status == 0

    def end(self, pid: int) -> None:
        """Ends the child with all that its tests started."""
        _, folder = self.running.pop(pid)
        for kill in (os.killpg, os.kill):
            try:
                kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        shutil.rmtree(folder, ignore_errors=True)


def passes(session: pytest.Session, items: Sequence[pytest.Item], seen: Mapping[str, Seen]) -> bool:
    """Runs tests until one fails. A test that takes much longer than before ends the process."""
    for item, following in zip_longest(items, items[1:]):
        before = seen[item.nodeid].seconds
        for timer, name, seconds in (
            (signal.ITIMER_PROF, signal.SIGPROF, CPU_S),
            (signal.ITIMER_REAL, signal.SIGALRM, WAIT_S),
        ):
            signal.signal(name, signal.SIG_DFL)
            signal.setitimer(timer, seconds + 3 * before)
        item.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
        if session.testsfailed:
            return False
    return True


class Mutants:
    """The plugin that plants mistakes where pytest would run its tests."""

    def __init__(self, only: Sequence[str], seed: int, count: int, jobs: int) -> None:
        self.only = only
        self.seed = seed
        self.count = count
        self.children = Children(jobs)

    def pytest_sessionstart(self) -> None:
        """Hypothesis tries the same examples each time, and remembers none of a planted mistake for later."""
        from hypothesis import settings  # pytest wants to import its plugins itself

        settings.register_profile("mutants", settings(), derandomize=True, database=None)
        settings.load_profile("mutants")

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            print(report.longreprtext)

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        self.code = Code(path for part in PARTS for path in python(part))
        signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends the children, too
        gc.freeze()  # or the children's collectors would copy all memory
        seen = self.look(session)
        reaching, seeds = defaultdict(list), Counter[str]()
        for item in sorted(session.items, key=lambda item: seen[item.nodeid].seconds):
            for block in seen[item.nodeid].blocks if seen[item.nodeid].passed else ():
                seeds[block] += item.path == SWARM
                if item.path != SWARM or seeds[block] <= SEEDS_MAX:
                    reaching[block].append(item)
        changes = self.sample()
        print(f"{len(changes)} mistakes, seed {self.seed}", flush=True)

        def work(change: Change) -> Callable[[], bool]:
            def survives() -> bool:
                self.code.plant(change)
                return passes(session, reaching[f"{change.path}:{change.block}"], seen)

            return survives

        total, caught = Counter[str](), Counter[str]()
        try:
            for index, survived in self.children.run(map(work, changes)):
                change = changes[index]
                part = next(part for part in PARTS if change.path.startswith(part))
                total[part] += 1
                caught[part] += not survived
                if not survived:
                    print(".", end="", flush=True)
                else:
                    tests = len(reaching[f"{change.path}:{change.block}"])
                    print(f"\n{change.diff(self.code.sources[change.path])}\n    {tests} tests get here", flush=True)
        except KeyboardInterrupt:
            print("\nstopped early")
        print("\n")
        for part in sorted(total):
            print(f"{caught[part]:4} of {total[part]:3} caught  {caught[part] / total[part]:4.0%}  {part}")
        print(f"{caught.total():4} of {total.total():3} caught  {caught.total() / max(1, total.total()):4.0%}  in all")
        return True

    def sample(self) -> list[Change]:
        """At most one change of a line, drawn by the seed."""
        sources = {path: source for path, source in self.code.sources.items() if wanted(path, self.only)}
        found = [change for path, source in sources.items() for change in Finder(path, source).changes()]
        random.Random(self.seed).shuffle(found)
        drawn: dict[tuple[str, int], Change] = {}
        for change in found:
            if len(drawn) == self.count:
                break
            line = change.line(sources[change.path])
            if (change.path, line) not in drawn and self.code.changed(change):
                drawn[change.path, line] = change
        return list(drawn.values())

    def look(self, session: pytest.Session) -> dict[str, Seen]:
        """What each test reaches, from the cache or by running it."""
        folder = session.config.cache.mkdir("mutants")
        sources = {part: b"".join(path.read_bytes() for path in python(part)) for part in PARTS}
        files: dict[Path, list[pytest.Item]] = defaultdict(list)
        for item in session.items:
            files[item.path].append(item)
        answers = {path: folder / f"{path.relative_to(ROOT).as_posix().replace('/', '.')}.json" for path in files}
        keys = {
            path: hashlib.sha256(b"".join([*(sources[part] for part in own(path)), path.read_bytes()])).hexdigest()
            for path in files
        }

        def answer(path: Path) -> dict[str, Seen] | None:
            key, seen = json.loads(answers[path].read_text()) if answers[path].exists() else ("", {})
            is_whole = all(item.nodeid in seen for item in files[path])  # a table of tests may come from another file
            return {test: Seen(*values) for test, values in seen.items()} if key == keys[path] and is_whole else None

        def work(path: Path) -> Callable[[], bool]:
            return lambda: answers[path].write_text(json.dumps([keys[path], self.probe(session, files[path])])) > 0

        missing = [path for path in files if answer(path) is None]
        if missing:
            print(f"finding out what the tests of {len(missing)} files reach", flush=True)
            self.probes = self.code.probes()
        for index, done in self.children.run(map(work, missing)):
            if not done:
                raise pytest.UsageError(f"{missing[index]}: the tests ended their process; run them with pytest")
        seen = {test: what for path in files for test, what in (answer(path) or {}).items()}
        if failed := [test for test, what in seen.items() if not what.passed]:
            print("left out, because they fail without a mistake:", *failed, sep="\n    ")
        return seen

    def probe(self, session: pytest.Session, items: Sequence[pytest.Item]) -> dict[str, Seen]:
        """Runs the tests of one file, and notes which blocks of their own parts they reach."""
        parts = own(items[0].path)
        reached: set[str] = set()
        vars(builtins)["_reached"] = reached.add
        for function, code in self.probes:
            give(function, code)
        seen = {}
        signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"it took over {PROBE_S} s"))
        for item, following in zip_longest(items, items[1:]):
            signal.alarm(PROBE_S)
            start, failed = time.perf_counter(), session.testsfailed
            item.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
            blocks = sorted(block for block in reached if block.startswith(parts))
            seen[item.nodeid] = Seen(time.perf_counter() - start, session.testsfailed == failed, blocks)
            reached.clear()
        return seen


def own(test: Path) -> tuple[str, ...]:
    """The parts that the tests of a file concern."""
    return tuple(part for part in PARTS if test == SWARM or tests_of(part) & {test, *test.parents})


def tests_of(part: str) -> set[Path]:
    """The folders and files of a part's tests."""
    return {path for pattern in PARTS[part].split() for path in ROOT.glob(pattern)}


def wanted(path: str, only: Sequence[str]) -> bool:
    return not only or any(word in path for word in only)


def python(part: str) -> list[Path]:
    """The modules of a folder, or the one that is named."""
    paths = [ROOT / part] if part.endswith(".py") else sorted((ROOT / part).rglob("*.py"))
    first = {path: next(each for each in PARTS if path.is_relative_to(ROOT / each)) for path in paths}
    return [path for path in paths if first[path] == part and path.name != "hatch_build.py"]


def main() -> int:
    parser = argparse.ArgumentParser(prog="tox -e mutants --", description="Plants mistakes that tests should notice.")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="draws the mistakes; default: random")
    parser.add_argument("--count", type=int, default=150, help="how many mistakes; default: 150")
    parser.add_argument(
        "--only", action="append", default=[], metavar="PIECE", help="a piece of the files' paths; may be repeated"
    )
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="how many at once; default: one for each core")
    args = parser.parse_args()
    os.chdir(ROOT)
    parts = [part for part in PARTS if any(wanted(str(path.relative_to(ROOT)), args.only) for path in python(part))]
    if not parts:
        parser.error(f"--only: expected a piece of a path in {', '.join(PARTS)}; got {', '.join(args.only)}")
    tests = sorted({str(path) for part in parts for path in (*tests_of(part), SWARM)})
    os.environ.pop("RETRY_FLAKY", None)  # a test that fails once has noticed the mistake
    usual = [word for word in PROJECT["tool"]["pytest"]["ini_options"]["addopts"] if word != "-ra"]  # of the terminal
    options = [
        f"-oaddopts={shlex.join(usual)}",
        "--capture=no",
        "-pno:terminal",
        "-otimeout=0",
        "-mnot bench and not planted and not compat",
        "-knot test_a_seed_that_failed_once",
    ]
    return int(pytest.main([*options, *tests], plugins=[Mutants(args.only, args.seed, args.count, args.jobs)]))


if __name__ == "__main__":
    sys.exit(main())
