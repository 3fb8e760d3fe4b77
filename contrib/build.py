"""Build every distribution into `dist`, look into it, and run mpreg from the wheels: `tox -e build`.

The source of mpreg would hide what a wheel lacks. So each wheel is tried in a new environment. There, what belongs to
mpreg comes from `dist`, and everything else from the index, in the versions of `contrib/constraints.txt`.
"""

import json
import re
import shutil
import subprocess
import sys
import tarfile
from concurrent.futures import ThreadPoolExecutor
from itertools import repeat
from os import cpu_count
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import urlopen
from zipfile import ZipFile

from distributions import FOLDERS, ROOT, package

DIST = ROOT / "dist"
PINS = ROOT / "contrib/constraints.txt"
UV = [sys.executable, "-m", "uv", "--quiet"]

NEED_MORE = (
    "mpreg_admin_http.trio_server",
    "mpreg_core.observe.traces",
    "mpreg_recorder.command",
    "mpreg_recorder.picture",
    "mpreg_testkit.pytest_plugin",
)
"""These need what an extra brings, or the program that loads them: `mpreg` or pytest."""

IMPORT_ALL = f"""
import sys
from importlib import import_module
from pkgutil import walk_packages
for module in walk_packages(import_module(sys.argv[1]).__path__, sys.argv[1] + "."):
    if module.name not in {NEED_MORE} and not module.name.endswith(".__main__"):
        import_module(module.name)
"""


def main() -> None:
    shutil.rmtree(DIST, ignore_errors=True)
    with TemporaryDirectory() as place, ThreadPoolExecutor(cpu_count()) as pool:
        list(pool.map(build, FOLDERS))
        run(sys.executable, "-m", "twine", "check", "--strict", *DIST.glob("mpreg*"))
        list(pool.map(try_alone, FOLDERS, repeat(Path(place))))
        try_everything(Path(place) / "mpreg")


def build(folder: Path) -> None:
    run(*UV, "build", "--build-constraint", PINS, "--out-dir", DIST, folder)
    look_into(folder)


def look_into(folder: Path) -> None:
    """The archives of a distribution have the package as it is in git, what describes it, and nothing else."""
    name = package(folder)
    (wheel,), (sdist,) = DIST.glob(f"{name}-*.whl"), DIST.glob(f"{name}-*.tar.gz")
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard", name]
    listed = subprocess.run(listing, cwd=folder, check=True, capture_output=True, text=True).stdout.split()
    code = {path for path in listed if (folder / path).exists()}
    with ZipFile(wheel) as archive:
        about = {"METADATA", "WHEEL", "RECORD", "entry_points.txt", "licenses/LICENSE"}
        compare(wheel, {re.sub(r"^[^/]+\.dist-info/", "", path) for path in archive.namelist()}, code | about)
    with tarfile.open(sdist) as archive:
        about = {"PKG-INFO", "LICENSE", "README.md", "pyproject.toml"}
        compare(sdist, {path.partition("/")[2] for path in archive.getnames()}, code | about)
    say(f"{wheel.name} and {sdist.name} are complete")


def compare(archive: Path, found: set[str], expected: set[str]) -> None:
    if wrong := (found ^ expected) - {"entry_points.txt"}:  # not every distribution has entry points
        sys.exit(f"{archive.name}: differs from git in {', '.join(sorted(wrong))}")


def try_alone(folder: Path, place: Path) -> None:
    """Install a distribution with nothing but what it requires, and import all of it."""
    name = package(folder)
    environment, constraints = place / name, place / f"{name}.txt"
    ours = [f"{wheel.name.partition('-')[0]} @ {wheel.as_uri()}" for wheel in DIST.glob("*.whl")]
    constraints.write_text("\n".join([PINS.read_text(encoding="utf-8"), *ours]), encoding="utf-8")
    run(*UV, "venv", "--python", sys.executable, environment)
    run(*UV, "pip", "install", "--python", environment, "--constraint", constraints, name.replace("_", "-"))
    run(environment / "bin/python", "-I", "-c", IMPORT_ALL, name)
    say(f"{name} works with nothing but what it requires")


def try_everything(environment: Path) -> None:
    """What a newcomer does first: the demo, and a node as in the deployment guide."""
    run(environment / "bin/mpreg", "--version")
    run(environment / "bin/mpreg", "demo", "--shape", "1x1x2", "--api-port", "0", "--duration", "0")
    guide = ["mpreg.production.start_node", f"--config={ROOT}/tests/guide/production.yaml", "--hub-tier=global"]
    free = [f"--set=network.{plane}_port=0" for plane in ("listen", "gossip", "membership", "consensus", "routing")]
    free += ["--set=network.listen_host=127.0.0.1", "--set=monitoring.metrics_port=0"]
    command = [str(environment / "bin/python"), "-I", "-m", *guide, *free]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            status = health(process)
        finally:
            process.terminate()
            process.communicate()
    if process.returncode:
        sys.exit(f"start_node: expected exit code 0 after SIGTERM, got {process.returncode}")
    say(f"start_node ran and was {status}")


def health(node: subprocess.Popen[str]) -> str:
    """Wait until a node says where it listens, and ask it there."""
    for line in node.stderr or ():
        print(line, end="", flush=True)
        if found := re.search(r"http (\S+:\d+)", line):
            with urlopen(f"http://{found[1]}/health", timeout=10) as answer:
                return str(json.load(answer)["status"])
    sys.exit("start_node ended before it listened")


def run(*command: str | Path) -> None:
    if code := subprocess.run(command, check=False).returncode:
        sys.exit(f"exit code {code} from {' '.join(map(str, command[:3]))} ... {command[-1]}")


def say(text: str) -> None:
    print(f"build: {text}", flush=True)


if __name__ == "__main__":
    main()
