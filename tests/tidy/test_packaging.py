"""What several files say about the distributions agrees."""

import ast
import re
import sys
import tomllib
from importlib.metadata import packages_distributions
from pathlib import Path
from runpy import run_path
from types import SimpleNamespace
from typing import Any

import pytest
from packaging.requirements import Requirement

import mpreg_core

ROOT = Path(__file__).resolve().parents[2]
PLUGINS = sorted(path.parent.name for path in ROOT.glob("plugins/*/pyproject.toml"))
VERSION = mpreg_core.__version__


@pytest.fixture
def distributions(monkeypatch: pytest.MonkeyPatch) -> Any:
    tools = SimpleNamespace(**run_path(str(ROOT / "contrib/tools/distributions.py")))
    monkeypatch.delenv(tools.RANGES, raising=False)
    return tools


def project(folder: str | Path) -> dict[str, Any]:
    """The table `project`, with the requirements that a metadata hook is configured with."""
    whole = tomllib.loads((ROOT / folder / "pyproject.toml").read_text(encoding="utf-8"))
    hook = whole.get("tool", {}).get("hatch", {}).get("metadata", {}).get("hooks", {}).get("custom", {})
    return {**hook, **whole["project"]}


def required_by(folder: str | Path) -> list[Requirement]:
    table = project(folder)
    extras = [line for lines in table.get("optional-dependencies", {}).values() for line in lines]
    return [Requirement(line) for line in [*table["dependencies"], *extras]]


def test_every_folder_is_on_the_list_of_distributions(distributions: Any) -> None:
    assert {"mpreg-core": "mpreg_core"} | {name: f"plugins/{name}" for name in PLUGINS} == distributions.PATHS


@pytest.mark.slow
def test_all_distributions_have_one_version_and_require_each_other_in_it(distributions: Any) -> None:
    for path in distributions.files():
        assert distributions.versions(path) <= {VERSION}, path
    for folder in distributions.FOLDERS:
        assert project(folder)["version"] == VERSION, folder
    for folder in distributions.PATHS.values():
        for required in required_by(folder):
            if required.name.startswith("mpreg-"):
                assert str(required.specifier) in (f"~={VERSION}", f"=={VERSION}"), folder


@pytest.mark.slow
def test_uv_builds_each_distribution_again_after_a_pull(distributions: Any) -> None:
    """By default it keeps the wheel of a folder until `pyproject.toml` changes, and so mixes old packages with new."""
    for folder in distributions.FOLDERS:
        whole = tomllib.loads((ROOT / folder / "pyproject.toml").read_text(encoding="utf-8"))
        assert {"git": {"commit": True}} in whole["tool"]["uv"]["cache-keys"], folder


@pytest.mark.slow
@pytest.mark.parametrize("plugin", PLUGINS)
def test_a_plugin_requires_the_node_of_its_own_version_or_the_core_alone(plugin: str) -> None:
    ours = {f"{each.name}{each.specifier}" for each in required_by(f"plugins/{plugin}") if "mpreg" in each.name}
    if plugin in ("mpreg-client", "mpreg-node"):
        assert f"mpreg-core=={VERSION}" in ours
    elif "mpreg_node" in imported_by(f"plugins/{plugin}"):
        assert f"mpreg-node=={VERSION}" in ours
    else:
        assert ours == {f"mpreg-core~={VERSION}"}


def test_an_install_from_a_clone_takes_all_of_ours_from_it(distributions: Any) -> None:
    assert distributions.located(["mpreg-node[jwt]", "mpreg-core==0.2.0", "rich>=14"]) == [
        f"mpreg-node @ {ROOT.as_uri()}/plugins/mpreg-node",
        f"mpreg-node[jwt] @ {ROOT.as_uri()}/plugins/mpreg-node",
        f"mpreg-core @ {ROOT.as_uri()}/mpreg_core",
        "rich>=14",
    ]


@pytest.mark.parametrize(
    ("origin", "url"),
    [
        ("file:///src/mpreg", "git+file://localhost/src/mpreg@abc"),
        ("file://localhost/src/mpreg", "git+file://localhost/src/mpreg@abc"),
        ("https://ada:token@example.com/mpreg", "git+https://example.com/mpreg@abc"),
        ("ssh://git@example.com/mpreg", "git+ssh://git@example.com/mpreg@abc"),
    ],
)
def test_a_git_reference_has_a_host_and_no_password(distributions: Any, origin: str, url: str) -> None:
    assert distributions.git_url(origin, "abc") == url


def test_a_release_requires_by_version(distributions: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(distributions.RANGES, "1")
    lines = distributions.located(["mpreg-node[jwt]", "mpreg-core==0.1.0"])
    assert lines == [f"mpreg-node[jwt]~={VERSION}", "mpreg-core==0.1.0"]


def test_uv_builds_a_wheel_that_names_this_clone_only_to_install_it(
    distributions: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def build_wheel(wheel_directory: Path) -> Any:
        return distributions.located(["mpreg-core"])

    monkeypatch.setattr(sys, "prefix", str(tmp_path / "cache/builds-v0/env"))
    assert build_wheel(tmp_path / "dist") == [f"mpreg-core~={VERSION}"]
    assert build_wheel(tmp_path / "cache/builds-v0/out") == [f"mpreg-core @ {ROOT.as_uri()}/mpreg_core"]


def test_mpreg_sync_is_the_same_with_the_client_alone() -> None:
    assert (ROOT / "plugins/mpreg-client/alias/__init__.py").read_text() == (ROOT / "contrib/mpreg/sync.py").read_text()


@pytest.mark.slow
def test_every_distribution_has_a_readme_a_licence_and_types(distributions: Any) -> None:
    for folder in distributions.FOLDERS:
        assert (folder / project(folder)["readme"]).exists()
        assert (folder / "LICENSE").read_bytes() == (ROOT / "LICENSE").read_bytes(), (
            "a link would not get into an sdist"
        )
        assert (distributions.package(folder) / "py.typed").exists()


def test_a_new_version_changes_ours_and_no_other(distributions: Any, tmp_path: Path) -> None:
    text = 'version = "{0}"\ndependencies = ["mpreg-core[jwt]~={0}", "mpreg-client=={0}", "rich~=0.1.0"]\n'
    (tmp_path / "pyproject.toml").write_text(text.format("0.1.0") + 'python_version = "0.1.0"\n')
    (tmp_path / "mpreg_new").mkdir()
    (tmp_path / "mpreg_new/py.typed").touch()
    (tmp_path / "mpreg_new/__init__.py").write_text('__version__ = "0.1.0"\n')
    distributions.FOLDERS[:] = [tmp_path]
    distributions.set_version("0.2.0rc1")
    assert (tmp_path / "pyproject.toml").read_text() == text.format("0.2.0rc1") + 'python_version = "0.1.0"\n'
    assert (tmp_path / "mpreg_new/__init__.py").read_text() == '__version__ = "0.2.0rc1"\n'


@pytest.mark.parametrize("plugin", [plugin for plugin in PLUGINS if plugin not in ("mpreg-client", "mpreg-node")])
def test_a_plugin_is_named_as_its_folder_and_has_one_entry_point(plugin: str) -> None:
    table = project(f"plugins/{plugin}")
    assert table["name"] == plugin
    assert list(table["entry-points"]["mpreg.v1"].values()) == [f"{plugin.replace('-', '_')}.plugin"]


def test_constraints_are_names_and_versions_alone() -> None:
    lines = (ROOT / "contrib" / "constraints.txt").read_text(encoding="utf-8").splitlines()
    assert [line for line in lines if not re.fullmatch(r"[a-z0-9-]+==[a-z0-9.]+", line)] == []


def test_make_install_brings_pip_since_authors_install_their_plugins_with_it(distributions: Any) -> None:
    assert "pip" in [Requirement(line).name for line in distributions.PROJECT["dependency-groups"]["dev"]]


def imported_by(folder: str) -> set[str]:
    """The first part of every import, at any depth of the code."""
    names: set[str] = set()
    for path in (ROOT / folder).rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                names |= {alias.name.partition(".")[0] for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
                names.add(node.module.partition(".")[0])
    return names - sys.stdlib_module_names


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["mpreg_core", "plugins/mpreg-client", "plugins/mpreg-node"])
def test_a_distribution_declares_all_that_it_imports(folder: str) -> None:
    declared = {each.name for each in required_by(folder)} | {project(folder)["name"]}
    providers = packages_distributions()
    undeclared = {
        name
        for name in imported_by(folder)
        if not declared & {each.lower().replace("_", "-") for each in providers.get(name, [name])}
    }
    assert undeclared <= {
        "gevent",
        "pydantic",
        "pydantic_core",
        "hatchling",
        "opentelemetry",
        "sniffio",
        "trio",
        "typer",
        "typing_extensions",
    }, "these are imported only where they are installed, by the build, or for type checkers"
