"""Install every distribution of mpreg, all editable, with the tools: `python3 contrib/tools/bootstrap.py`.

It creates `.venv`, and needs only the standard library and pip on the host (or ensurepip, which is slower). What it
installs is pinned in contrib/constraints.txt. Run it again at any time: what is there stays.

tox calls it with `--here`. Then it installs only mpreg, into the environment that runs it, which must have uv.
`--lowest` does the same with each dependency at its lower bound.
"""

import os
import shutil
import subprocess
import sys
import venv
from importlib.util import find_spec
from pathlib import Path

if sys.version_info < (3, 14):  # noqa: UP036 - here, because an older Python stumbles over the annotations below
    sys.exit(
        "bootstrap: expected Python 3.14 or newer, got {}.{}.{} ({})".format(*sys.version_info[:3], sys.executable)
    )

from distributions import PATHS, PROJECT, RANGES, ROOT, lower_bounds

VENV = ROOT / ".venv"
SCRIPTS = VENV / ("Scripts" if os.name == "nt" else "bin")
PYTHON = str(SCRIPTS / ("python.exe" if os.name == "nt" else "python"))
CONSTRAINTS = str(ROOT / "contrib" / "constraints.txt")

FOLDERS = (".[all]", *map("./{}".format, PATHS.values()))
EDITABLE = [word for folder in FOLDERS for word in ("--editable", folder)]

TOOLS = r"[/\\](numpy|mypyc?|pygments|hypothesis|trio|_pytest)[/\\]"
"""Large packages that hardly any node imports."""

NO_INSTALLER = """\
bootstrap: {python} has neither pip nor ensurepip, so it cannot install anything.
On Debian and Ubuntu: `apt-get install python3-pip` (or `python3-venv`), then run this again."""


def main() -> None:
    os.environ[RANGES] = "1"  # else the metadata would ask for copies of the folders, which are not editable
    if sys.argv[1:] == ["--here"]:
        return install_here(CONSTRAINTS)
    if sys.argv[1:] == ["--lowest"]:
        pins = Path(sys.prefix, "lowest.txt")
        pins.write_text("".join(f"{name}=={version}\n" for name, version in sorted(lower_bounds())))
        return install_here(str(pins))
    make_venv()
    pip = find_pip()
    if pip is None:
        sys.exit(NO_INSTALLER.format(python=sys.executable))
    print("bootstrap: installing mpreg and its plugins into .venv", file=sys.stderr)
    try:
        install(pip)
    except subprocess.CalledProcessError as error:
        sys.exit(f"bootstrap: exit code {error.returncode} from {' '.join(error.cmd[:5])} ...")
    compile_modules()
    print("bootstrap: done; `. .venv/bin/activate` puts `mpreg` on your PATH", file=sys.stderr)


def make_venv() -> None:
    """Keep an environment whose Python runs and is new enough; else start afresh."""
    new_enough = "import sys; sys.exit(sys.version_info < (3, 14))"
    if Path(PYTHON).exists() and works([PYTHON, "-c", new_enough]):
        return
    if VENV.exists():
        shutil.rmtree(VENV)
    venv.create(VENV, symlinks=os.name != "nt")  # without pip: ensurepip costs 6 to 12 seconds


def find_pip() -> list[str] | None:
    """The host's pip, told to work on the environment; else the environment's own, from ensurepip."""
    if find_spec("pip"):
        return [sys.executable, "-m", "pip", "--python", PYTHON]
    if find_spec("ensurepip") and works([PYTHON, "-m", "ensurepip"]):
        return [PYTHON, "-m", "pip"]
    return None


def install(pip: list[str]) -> None:
    """One resolver run over everything: by uv in seconds, by pip where uv cannot be had."""
    tools = [*PROJECT["dependency-groups"]["dev"], *PROJECT["dependency-groups"]["test"]]
    pinned = [*pip, "install", "--quiet", "--constraint", CONSTRAINTS]
    if works([*pinned, "--only-binary", "uv", "uv"]):
        run([*uv_install(PYTHON), *tools, *EDITABLE])
    else:
        print("bootstrap: uv cannot be installed here; pip needs about a minute instead", file=sys.stderr)
        run([*pinned, "flit_core", "hatchling", "editables"])
        run([*pinned, "--no-build-isolation", *tools, *EDITABLE])


def install_here(constraints: str) -> None:
    """Install from a requirements list: uv then reuses its builds, but builds folders on its command line anew."""
    listed = "".join(f"--editable {folder}\n" for folder in FOLDERS)
    command = [*uv_install(sys.executable, constraints), "--requirements", "-"]
    subprocess.run(command, input=listed, text=True, check=True, cwd=ROOT)


def uv_install(python: str, constraints: str = CONSTRAINTS) -> list[str]:
    pins = ["--constraint", constraints, "--build-constraint", CONSTRAINTS]
    return [python, "-m", "uv", "pip", "install", "--quiet", "--no-sources", "--python", python, *pins]


def compile_modules() -> None:
    """Compile what nodes import, for uv does not. If PYTHONDONTWRITEBYTECODE is set, each process would do it anew."""
    folders = [str(VENV), "mpreg_core", "plugins", "contrib/mpreg"]
    works([PYTHON, "-m", "compileall", "-q", "-j", "0", "-x", TOOLS, *folders])


def run(command: list[str]) -> None:
    subprocess.run(command, check=True, cwd=ROOT)


def works(command: list[str]) -> bool:
    return subprocess.run(command, check=False, cwd=ROOT, stdout=subprocess.DEVNULL).returncode == 0


if __name__ == "__main__":
    main()
