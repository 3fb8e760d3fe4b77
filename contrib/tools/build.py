"""Build every distribution into `dist`, look into it, and run mpreg from the wheels: `tox -e build`.

The source of mpreg would hide what a wheel lacks. So each wheel is tried in a new environment. There, what belongs to
mpreg comes from `dist`, and everything else from the index, in the versions of `contrib/constraints.txt`.
"""

import json
import re
import shutil
import subprocess
import sys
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

NOT_CODE = r"LICENSE|README.md|pyproject.toml"
"""The folder of the core is its package, and also has these."""

NEED_MORE = (
    "mpreg_node.security.issuer_keys",
    "mpreg_node.security.jwt",
    "mpreg_node.security.key_sets",
    "mpreg_admin_http.server.trio_server",
    "mpreg_client.middleware.spans",
    "mpreg_node.observe.traces",
    "mpreg_recorder.command",
    "mpreg_recorder.picture",
    "mpreg_testkit.pytest_asyncio_plugin",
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
    """The wheel, which was built from the sdist, has the package as it is in git, its metadata, and nothing else."""
    source = package(folder)
    (wheel,) = DIST.glob(f"{source.name}-*.whl")
    listing = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.check_output(listing, cwd=source, text=True).split()
    own = [path for path in listed if (source / path).exists() and not re.match(NOT_CODE, path)]
    code = {f"{source.name}/{path}" for path in own}
    code |= {f"mpreg/sync/{path.name}" for path in folder.glob("alias/*.*")}
    with ZipFile(wheel) as archive:
        about = {"METADATA", "WHEEL", "RECORD", "entry_points.txt", "licenses/LICENSE"}
        compare(wheel, {re.sub(r"^[^/]+\.dist-info/", "", path) for path in archive.namelist()}, code | about)
        metadata = next(archive.read(path) for path in archive.namelist() if path.endswith("/METADATA")).decode()
    if direct := re.findall(r"^Requires-Dist: .*@.*", metadata, re.MULTILINE):
        sys.exit(f"{wheel.name}: expected version ranges, got {direct[0]}")
    say(f"{wheel.name} is complete")


def compare(archive: Path, found: set[str], expected: set[str]) -> None:
    if wrong := (found ^ expected) - {"entry_points.txt"}:  # not every distribution has entry points
        sys.exit(f"{archive.name}: differs from git in {', '.join(sorted(wrong))}")


def try_alone(folder: Path, place: Path) -> None:
    """Install a distribution with nothing but what it requires, and import all of it."""
    name = package(folder).name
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
    free += ["--set=network.listen_host=127.0.0.1", "--set=monitoring.metrics_port=0", "--set=node.storage=memory"]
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
