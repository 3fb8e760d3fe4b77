"""The distributions of a release, as the root's pyproject.toml lists them. They have one version.

`python contrib/tools/distributions.py 0.4.0` gives them that version. The plugins in `contrib` are not among them:
they show how somebody else's plugin looks.
"""

import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterable, Iterator
from pathlib import Path
from traceback import walk_stack

ROOT = Path(__file__).resolve().parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))

_DEFAULT = PROJECT["tool"]["poetry"]["dependencies"]
_OPTIONAL = PROJECT["tool"]["poetry"]["group"]["optional"]["dependencies"]

PATHS: dict[str, str] = {name: entry["path"] for name, entry in (_DEFAULT | _OPTIONAL).items()}
"""Each distribution but `mpreg` itself -> its folder in the clone."""

FOLDERS = [ROOT, *(ROOT / path for path in PATHS.values())]

DEFAULT = [f"{name}[{','.join(entry['extras'])}]" if "extras" in entry else name for name, entry in _DEFAULT.items()]
"""The distributions that `mpreg` requires without an extra."""

RANGES = "BUILD_WITH_VERSION_RANGES"
"""If this variable is set, a build requires the other distributions by version, as a published wheel must."""

VERSION = re.compile(
    r"""(?P<before> ^version\ =\ " | ^__version__\ =\ " | "mpreg-[a-z-]+ (\[[a-z,]+\])? [~=]= )
        (?P<version> [^"]+ )""",
    re.MULTILINE | re.VERBOSE,
)
"""The version of a project, the same in its code, and in what other projects require."""


def located(requirements: Iterable[str]) -> list[str]:
    """Return the requirements, with a direct reference to this clone for each of ours.

    The names of our distributions belong to nobody on a package index, so an installer must never look for them there.
    An archive for other machines gets version ranges instead.
    """
    by_version = bool(os.environ.get(RANGES)) or _is_for_other_machines()
    commit_url = None if by_version else _commit_url()
    lines = []
    for line in requirements:
        ours = re.fullmatch(r"(?P<wanted>(?P<name>mpreg-[a-z-]+)(\[.*\])?)(?P<range>.*)", line)
        if ours is None:
            lines.append(line)
        elif by_version:
            lines.append(line if ours["range"] else f"{line}~={PROJECT['project']['version']}")
        else:
            path = PATHS[ours["name"]]
            url = f"{commit_url}#subdirectory={path}" if commit_url else (ROOT / path).as_uri()
            # For pip 23.2, `name[extra] @ URL` does not say where `name` is. It would ask an index.
            lines += [f"{wanted} @ {url}" for wanted in dict.fromkeys((ours["name"], ours["wanted"]))]
    return lines


def _is_for_other_machines() -> bool:
    """True in the build of an sdist, of a wheel from an sdist, and of a wheel by `uv build --wheel`.

    PEP 517 does not tell a backend what a wheel is for. uv builds in CACHE/builds-vN/, and writes a wheel that it will
    install into that cache.
    """
    calls = {frame.f_code.co_name: frame for frame, _ in walk_stack(sys._getframe())}
    if "build_sdist" in calls or (ROOT / "PKG-INFO").exists():
        return True
    builds = Path(sys.prefix).resolve().parent
    if "build_wheel" not in calls or not builds.name.startswith("builds-v"):
        return False
    return not Path(calls["build_wheel"].f_locals["wheel_directory"]).resolve().is_relative_to(builds.parent)


def _commit_url() -> str | None:
    """Return the git URL of this commit if the clone is a temporary one of pip's.

    pip deletes that clone, but keeps the references: in its wheel cache, in `pip freeze`, and for each later install.
    uv keeps its clones, and turns a reference to a folder in one into a git URL by itself.
    """
    is_temporary = any(
        part.startswith(("pip-req-build-", "pip-install-", "pip-wheel-", "pip-download-")) for part in ROOT.parts[-2:]
    )
    if not is_temporary or not (ROOT / ".git").exists():
        return None
    origin, commit = (
        subprocess.check_output(["git", "-C", ROOT, *words], text=True).strip()
        for words in (("config", "remote.origin.url"), ("rev-parse", "HEAD"))
    )
    return git_url(origin, commit)


def git_url(origin: str, commit: str) -> str:
    """Return the URL of a commit for a direct reference."""
    # A password or token would end up in the installed metadata. git gets it from its credential helper instead.
    origin = re.sub(r"^(https?://)[^/]*@", r"\1", origin)
    origin = re.sub(r"^file:///", "file://localhost/", origin)  # pip 23.2 rejects a git URL without a host
    return f"git+{origin}@{commit}"


def lower_bounds() -> set[tuple[str, str]]:
    """Return the name and the lowest allowed version of each third-party dependency, with those of the extras.

    Two distributions with different bounds give two entries, which no installer can satisfy: one would be untested.
    """
    lines = list(PROJECT["tool"]["hatch"]["metadata"]["hooks"]["custom"]["dependencies"])
    for path in PATHS.values():
        project = tomllib.loads((ROOT / path / "pyproject.toml").read_text(encoding="utf-8"))["project"]
        for listed in (project.get("dependencies", ()), *project.get("optional-dependencies", {}).values()):
            lines += listed
    bounds = set()
    for line in lines:
        if not line.startswith("mpreg"):
            found = re.match(r"([\w.-]+)(?:\[.*\])?>=([\w.]+)", line)
            if found is None:
                raise ValueError(f"expected a dependency with a lower bound, as NAME>=VERSION, got {line!r}")
            bounds.add((found[1], found[2]))
    return bounds


def package(folder: Path) -> Path:
    """Return the folder of the one package of a distribution."""
    if folder == ROOT:
        return ROOT / "contrib/mpreg"
    (marker,) = *folder.glob("py.typed"), *folder.glob("mpreg*/py.typed")
    return marker.parent


def files() -> Iterator[Path]:
    """Every file that may say the version."""
    for folder in FOLDERS:
        yield folder / "pyproject.toml"
        yield package(folder) / "__init__.py"


def versions(path: Path) -> set[str]:
    return {match["version"] for match in VERSION.finditer(path.read_text(encoding="utf-8"))}


def set_version(version: str) -> None:
    for path in files():
        path.write_text(VERSION.sub(rf"\g<before>{version}", path.read_text(encoding="utf-8")), encoding="utf-8")


def main() -> None:
    version = " ".join(sys.argv[1:])
    if not re.fullmatch(r"\d+\.\d+\.\d+(rc\d+)?", version):  # three numbers, for `~=0.2` would allow 0.3
        sys.exit("usage: python contrib/tools/distributions.py VERSION, for example 0.2.0 or 0.2.0rc1")
    set_version(version)
    print(f"{len(FOLDERS)} distributions have the version {version}")


if __name__ == "__main__":
    main()
