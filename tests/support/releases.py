"""Releases of mpreg, taken from git, for processes that run them beside this one."""

import io
import os
import re
import subprocess
import sys
import sysconfig
import tarfile
import tomllib
import venv
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]

RELEASES = ("f0e2b384",)
"""The commits of the releases that this one works beside, oldest first."""

TIMEOUT_S = 180


def extract(commit, folder, *paths):
    """Write a release's files, or some of its folders, to `folder`. Skips the test if git does not have the release."""
    try:
        words = ("git", "-C", str(ROOT), "archive", commit, *paths)
        archive = subprocess.run(words, capture_output=True, check=True).stdout
    except OSError, subprocess.CalledProcessError:
        pytest.skip(f"git does not have the release {commit} here")
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extraction_filter = getattr(tarfile, "data_filter", None)
        files.extractall(folder)


def environment_of(commit, folder):
    """The variables with which a Python process imports that release in place of this one."""
    extract(commit, folder, "mpreg_core", "plugins", "contrib", "pyproject.toml")
    paths = (folder, *sorted(folder.glob("plugins/*")), folder / "contrib")
    for project in paths:  # its metadata hides that of the distributions here which have the same name
        if (project / "pyproject.toml").exists():
            register(project, folder)
    return {"PYTHONPATH": os.pathsep.join(map(str, paths)), "PYTHONSAFEPATH": "1"}


@dataclass(frozen=True)
class Installation:
    """A Python environment with one release of mpreg. `source` is the release's tree."""

    name: str
    python: Path
    source: Path

    @property
    def mpreg(self):
        return self.python.with_name("mpreg")

    def start(self, *words, env=None, **how):
        """Start a process that inherits no setting of mpreg and no import path. None in `env` unsets a variable."""
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("MPREG_", "PYTHON"))}
        env = inherited | {"COLUMNS": "200", "NO_COLOR": "1", "PYTHONSAFEPATH": "1"} | (env or {})
        env = {name: str(value) for name, value in env.items() if value is not None}
        return subprocess.Popen([str(word) for word in words], env=env, text=True, **how)

    def run(self, *words, stdin="", **how):
        """Run a command to its end and return its output. It must succeed."""
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        with self.start(*words, **pipes, **how) as process:
            try:
                output, errors = process.communicate(stdin, timeout=TIMEOUT_S)
            finally:
                process.kill()
        assert process.returncode == 0, f"{self.name}: {words[1:]} failed:\n{output[-3000:]}\n{errors[-3000:]}"
        return output


HEAD = Installation("head", Path(sys.executable), ROOT)


def install(commit, folder):
    """Install a release in a new environment that shares the third-party packages of this one. Needs no index."""
    source, home = folder / "source", folder / "venv"
    extract(commit, source)
    venv.create(home, symlinks=True)
    site = Path(sysconfig.get_path("purelib", "venv", {"base": str(home)}))
    for package in Path(sysconfig.get_path("purelib")).iterdir():
        if "mpreg" not in package.name and package.suffix != ".pth" and package.name != "__pycache__":
            (site / package.name).symlink_to(package)
    installation = Installation(commit, home / "bin" / "python", source)
    projects = [source, source / "mpreg_core", *source.glob("plugins/*"), *source.glob("contrib/mpreg*")]
    projects = [project for project in projects if (project / "pyproject.toml").exists()]
    examples = (
        "mpreg-balancer-cheapest",
        "mpreg-balancer-fair-shares",
        "mpreg-balancer-residency",
        "mpreg-gossip-ring",
    )
    projects = [project for project in projects if project.name not in examples]  # users do not have them
    for project in projects:
        for name, target in register(project, site).get("scripts", {}).items():
            module, function = target.split(":")
            script = installation.python.with_name(name)
            script.write_text(f"#!{installation.python}\nfrom {module} import {function}\nexit({function}())\n")
            script.chmod(0o755)
    paths = [project.parent if (project / "__init__.py").exists() else project for project in projects]
    paths.append(source / "contrib")  # the package of the root's distribution
    (site / "mpreg.pth").write_text("".join(f"{path}\n" for path in paths))
    return installation


def register(project, site):
    """Write the metadata by which `importlib.metadata` finds a project in `site`. Return its `[project]` table."""
    table = tomllib.loads((project / "pyproject.toml").read_text())["project"]
    info = site / f"{table['name'].replace('-', '_')}-{table['version']}.dist-info"
    info.mkdir(parents=True)
    headers = [("Metadata-Version", "2.1"), ("Name", table["name"]), ("Version", table["version"])]
    headers += [("Requires-Dist", requirement) for requirement in table.get("dependencies", ())]
    (info / "METADATA").write_text("".join(f"{name}: {value}\n" for name, value in headers))
    lines = []
    for group, entries in {"console_scripts": table.get("scripts", {}), **table.get("entry-points", {})}.items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in entries.items())]
    (info / "entry_points.txt").write_text("\n".join(lines))
    return table


def public_modules(source):
    """Module -> its public names, as a release's reference lists them and its pages import them. `*`: its exports."""
    modules = defaultdict(list)
    module = None
    for line in (source / "docs/reference/python.md").read_text().splitlines():
        if line.startswith("## "):
            module = None
        elif found := re.search(r"`from ([\w.]+) import NAME`", line):
            module = found[1]
        elif found := re.match(r"#+ `(mpreg[\w.]*)`|\| `(mpreg\w*\.[\w.]+)` \|", line):
            modules[found[1] or found[2]].append("*")
        elif module and (found := re.match(r"\| `(\w+)` \|", line)):
            modules[module] += ["*", found[1]]
    stubs = [stub.parent.name for stub in source.glob("plugins/*/mpreg_*/__init__.pyi")]
    for module in (*stubs, "mpreg_client.sync", "mpreg_testkit"):
        modules[module].append("*")
    for page in (source / "README.md", *source.glob("docs/**/*.md")):
        if page.parent.name != "decisions":
            for module, names in re.findall(r"^from (mpreg[\w.]*) import ([\w, ]+)$", page.read_text(), re.M):
                modules[module] += [name.split()[0] for name in names.split(",")]
    guide = source / "contrib"
    for file in guide.glob("mpreg/**/*.py"):
        parts = file.relative_to(guide).with_suffix("").parts
        if "demo" not in parts:
            modules[".".join(parts).removesuffix(".__init__")].append("*")
    return modules
