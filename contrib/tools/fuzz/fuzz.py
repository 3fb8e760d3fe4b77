"""`tox -e fuzz`: gives millions of inputs to every decoder of bytes from strangers, and prints what breaks one.

Atheris chooses the inputs: those that reach new lines are changed further. It begins with the cases in `corpus`, and
with what earlier runs kept in `.fuzz`. Each target has a process of its own. As many run at once as there are cores.
"""

import argparse
import os
import re
import resource
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from pkgutil import iter_modules
from random import Random

from playing import CORPUS, Player, cases

KEPT = Path(__file__).resolve().parents[3] / ".fuzz"
NAMES = sorted(path.stem for path in CORPUS.glob("*.txt"))
INPUT_BYTES_MAX = 64 * 1024
MEMORY_BYTES = 2 << 30
"""Of a whole process: an input that needs more ends as `MemoryError`."""

OBSERVED = ("yaml", "joserfc")  # and all that is ours
EXECUTED = re.compile(r"number_of_executed_units: (\d+)")


def fuzz(name: str, seconds: int) -> None:
    """Look for a fault in one target. Does not return."""
    import atheris  # type: ignore[import-untyped]  # not there but in its own environment

    ours = [module.name for module in iter_modules() if module.name.startswith("mpreg_")]
    with atheris.instrument_imports(include=[*OBSERVED, *ours]):
        from mutate import mutated
        from targets import TARGETS
    folder = KEPT / name
    folder.mkdir(parents=True, exist_ok=True)
    for data in (data for case in cases(name) for data in case):
        (folder / sha256(data).hexdigest()[:16]).write_bytes(data)
    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
    player = Player(TARGETS[name])

    def give(data: bytes) -> None:
        try:
            player(data)
        except Exception:
            line = " ".join(each.hex() for each in player.fewest())
            print(f"\nfound; keep this line in contrib/tools/fuzz/corpus/{name}.txt:\n{line}\n", flush=True)
            raise

    def change(data: bytes, size_max: int, seed: int) -> bytes:
        rng = Random(seed)
        new = mutated(data, rng) if rng.random() < 0.5 else None
        return new if new is not None and len(new) <= size_max else atheris.Mutate(data, size_max)

    options = [
        f"-max_total_time={seconds}" if seconds else "-runs=0",
        f"-max_len={INPUT_BYTES_MAX}",
        "-print_final_stats=1",
        "-timeout=30",
    ]
    atheris.Setup([sys.argv[0], *options, f"-artifact_prefix={KEPT}/", str(folder)], give, custom_mutator=change)
    atheris.Fuzz()


def run(name: str, seconds: int) -> bool:
    """Fuzz one target in a process of its own. True if nothing was found."""
    command = [sys.executable, __file__, str(seconds), "--target", name]
    done = subprocess.run(command, check=False, capture_output=True, text=True, errors="replace")
    executed = EXECUTED.search(done.stderr)
    if done.returncode == 0 and executed:
        print(f"{name}: nothing found with {int(executed[1]):,} inputs", flush=True)
        return True
    told = (done.stdout or done.stderr).strip().splitlines()[-60:]
    print(f"{name}: exit code {done.returncode}", *told, sep="\n    ", flush=True)
    return False


def main() -> int:
    parser = argparse.ArgumentParser(prog="tox -e fuzz --", description="Looks for bytes that break a decoder.")
    parser.add_argument(
        "seconds", nargs="?", type=int, default=60, help="for each target; 0 tries no new input; default: 60"
    )
    parser.add_argument("--only", action="append", choices=NAMES, help="one target; may be repeated")
    parser.add_argument("--target", choices=NAMES, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.target:
        fuzz(args.target, args.seconds)
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        return 0 if all(list(pool.map(lambda name: run(name, args.seconds), args.only or NAMES))) else 1


if __name__ == "__main__":
    sys.exit(main())
