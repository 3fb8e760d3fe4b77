"""Install mpreg in each documented way, and run it: the second half of `tox -e build`. Arguments choose the ways.

Each installer gets one more package index, which has nothing and notes what it is asked for. Nobody may ask it for a
name that begins with `mpreg`. The git URL is that of this clone, so it has only what is committed.

pip is the one that `python -m venv` installs, which may be years old. `--python` chooses that Python.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread

from distributions import PATHS, RANGES, ROOT

GIT_URL = f"git+{ROOT.as_uri()}"
UV = [sys.executable, "-m", "uv", "--quiet"]

asked: list[str] = []


class EmptyIndex(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        asked.append(self.path.strip("/"))
        self.send_error(404)

    def log_message(self, *_: object) -> None:
        pass


class Sandbox:
    """An empty folder to install into, and the installers' options for it."""

    def __init__(self, folder: Path, index: str, interpreter: str) -> None:
        self.folder = folder
        self.interpreter = interpreter
        self.index = index
        self.programs = folder / "env/bin"
        homes = {"UV_TOOL_DIR": folder / "tools", "PIPX_HOME": folder / "tools", "PIPX_MAN_DIR": folder / "man"}
        homes |= {"UV_TOOL_BIN_DIR": self.programs, "PIPX_BIN_DIR": self.programs}
        of_tox = (RANGES, "UV_NO_SOURCES", "VIRTUAL_ENV")
        self.env = {name: value for name, value in os.environ.items() if name not in of_tox}
        self.env |= {name: str(path) for name, path in homes.items()} | {"UV_INDEX": index}

    def run(self, *command: str | Path, cwd: Path | None = None) -> None:
        done = subprocess.run(
            command, cwd=cwd or self.folder, env=self.env, capture_output=True, text=True, check=False
        )
        if done.returncode:
            sys.exit(f"{done.stdout}{done.stderr}\nexit code {done.returncode} from {' '.join(map(str, command))}")

    def pip(self, *wanted: str | Path) -> None:
        self.run(self.interpreter, "-m", "venv", "--clear", "env")
        self.run(self.programs / "pip", "install", "--extra-index-url", self.index, *wanted)

    def uv(self, *wanted: str | Path) -> None:
        self.run(*UV, "venv", "--clear", "--python", self.interpreter, "env")
        self.run(*UV, "pip", "install", "--python", "env", *wanted)

    def demo(self) -> None:
        self.run(self.programs / "mpreg", "demo", "--shape", "1x1x2", "--api-port", "0", "--duration", "0")

    def python(self, program: str) -> None:
        self.run(self.programs / "python", "-I", "-W", "error", "-c", program)


def pip_git(box: Sandbox) -> None:
    box.pip(GIT_URL)
    box.demo()


def pip_folder(box: Sandbox) -> None:
    """With the extras."""
    box.pip(f"{ROOT}[all]")
    box.demo()


def pipx(box: Sandbox) -> None:
    options = ["--python", box.interpreter, f"--pip-args=--extra-index-url {box.index}"]
    box.run(sys.executable, "-m", "pipx", "install", *options, ROOT)
    box.demo()


def uv_tool(box: Sandbox) -> None:
    """The tool's environment is private, so the README runs its program with `uv run`."""
    box.run(*UV, "tool", "install", "--python", box.interpreter, ROOT)
    box.demo()
    run = ["run", "--python", box.interpreter, "--isolated", "--no-project", "--with", "./plugins/mpreg-client"]
    box.run(*UV, *run, "python", "-I", "-c", "import anyio; from mpreg_client import Client", cwd=ROOT)


def uv_git(box: Sandbox) -> None:
    """With the extras. Then a new plugin project installs beside it, and passes its own tox."""
    box.uv(f"mpreg[etcd,nats] @ {GIT_URL}")
    box.demo()
    box.python("import mpreg_consensus_etcd.plugin, mpreg_transport_nats.plugin")
    box.run(box.programs / "mpreg", "plugins", "new", "mpreg-mine")
    box.run(*UV, "pip", "install", "--python", "env", "--no-deps", "--editable", "./mpreg-mine")
    box.run(box.programs / "mpreg", "plugins", "show", "mine")
    box.run(sys.executable, "-m", "tox", "-e", "py", cwd=box.folder / "mpreg-mine")


def client(box: Sandbox) -> None:
    for install in (box.uv, box.pip):
        install(f"{GIT_URL}#subdirectory=plugins/mpreg-client")
        box.python("from mpreg_client import Client; import importlib.util as u; assert not u.find_spec('mpreg_node')")
        box.python("from mpreg.sync import Client")


def wheels(box: Sandbox) -> None:
    """By their file names, with the dependencies from the index. Then by name, from the folder alone."""
    box.run(*UV, "build", "--wheel", "--out-dir", "built", ROOT)  # not from an sdist, unlike those in dist
    box.uv(*box.folder.glob("built/*.whl"), *sorted(ROOT.glob("dist/mpreg_*.whl")))
    box.run(*UV, "pip", "uninstall", "--python", "env", "mpreg", *PATHS)
    pip = [sys.executable, "-m", "pip", "--python", str(box.programs / "python")]
    box.run(*pip, "install", "--no-index", "--find-links", ROOT / "dist", "mpreg")
    box.demo()


WAYS: dict[str, Callable[[Sandbox], None]] = {
    way.__name__.replace("_", "-"): way for way in (uv_git, uv_tool, client, wheels, pip_folder, pip_git, pipx)
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ways", nargs="*", metavar="WAY", help=f"some of {', '.join(WAYS)}; by default all")
    parser.add_argument("--python", default=sys.executable, help="the Python to install for")
    args = parser.parse_args()
    if unknown := set(args.ways) - set(WAYS):
        sys.exit(f"expected some of {', '.join(WAYS)}, got {', '.join(sorted(unknown))}")
    index = ThreadingHTTPServer(("127.0.0.1", 0), EmptyIndex)
    Thread(target=index.serve_forever, daemon=True).start()
    for name in args.ways or WAYS:
        asked.clear()
        began = time.monotonic()
        with TemporaryDirectory() as folder:
            WAYS[name](Sandbox(Path(folder), f"http://127.0.0.1:{index.server_port}", args.python))
        if "anyio" not in asked:
            sys.exit(f"{name}: the installer did not use the empty index, so nothing is proved")
        if ours := sorted({each for each in asked if each.startswith("mpreg")}):
            sys.exit(f"{name}: the installer asked an index for {', '.join(ours)}")
        print(f"installs: {name} works, {time.monotonic() - began:.0f} s with its checks", flush=True)


if __name__ == "__main__":
    main()
