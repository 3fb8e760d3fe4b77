"""Imports run one way: the layers of the core, what pure code may not touch, and what a plugin may see.

The rules are tables, the checkers are functions from source text to complaints. So each rule is shown to bite on a
planted violation before it is asked about the tree.
"""

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

import mpreg_cli
import mpreg_core
import mpreg_testkit
import mpreg_toolbox
from mpreg_core import driving
from mpreg_testkit.commands.new import TEMPLATES, project

ROOT = Path(__file__).resolve().parents[2]

# Lowest first, above the client library. A module may import its own layer and the ones below. "" is
# mpreg_core/__init__.py: it and the other modules that users import see everything but the command line. Its
# `__version__` is a constant for everyone.
LAYERS = (
    ("errors", "ids", "units", "limits", "__version__"),
    ("contracts",),
    ("wire",),
    ("node",),
    # what several features need
    (
        "features/agenda",
        "features/hierarchy",
        "features/keeping",
        "features/memory",
        "features/notices",
        "features/tables",
    ),
    ("features/registry", "features/messages"),
    ("features/requests",),
    ("features/state", "features/clients"),
    ("features/standby",),
    ("features",),  # the node with all of them
    ("plugin", "config"),
    ("runtime", "security", "observe", "sockets"),
    ("planning", "assembly", "driving", "inside", "client", "embed", ""),
)
LEVEL = {name: level for level, names in enumerate(LAYERS) for name in names}
FACADE = ("client", "embed")  # may be several files each: client.py, client_frames.py

PURE = {"contracts", "wire", "node", "features"}
# What pure code may use of the client library.
PURE_CLIENT = {
    "api",
    "arguments",
    "catalog",
    "clusters",
    "errors",
    "hops",
    "identity",
    "keys",
    "limits",
    "members",
    "names",
    "trie",
    "registering",
    "wire",
}
IMPURE = {"anyio", "asyncio", "logging", "os", "random", "secrets", "socket", "threading", "time", "uuid"}
# Machines are handed their generator of chance; only the modules that hand it on may name its type.
PURE_EXCEPT = {"random.Random": {"contracts", "node"}}

# The list of what is public is mpreg_core/__init__.pyi; this file has none of its own.
PUBLIC_NAMES = {"__version__", *mpreg_core._HOME}
PUBLIC_MODULES = mpreg_core.PUBLIC_MODULES
DRIVING = {"mpreg_core.driving"}
INTERNAL_MODULES = {"mpreg_testkit": DRIVING, "mpreg_cli": DRIVING}  # which says why
SHARED_MODULES = {
    "mpreg_queues": "mpreg_client.wire.jobs",  # what the plugin and the client library say to each other
    "mpreg_cli": "mpreg_keys.authority",  # makes certificates
}


@dataclass(frozen=True, slots=True)
class Import:
    """One imported name, in full: `from a.b import c` is module `a.b`, target `a.b.c`. `for_types` never runs."""

    line: int
    module: str
    target: str
    for_types: bool


def imports_of(source: str, package: str) -> Iterator[Import]:
    """Every import of a module of `package`, at any depth of its code."""
    tree = ast.parse(source)
    for_types = {id(node) for block in ast.walk(tree) for node in guarded_by_type_checking(block)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield Import(node.lineno, alias.name, alias.name, id(node) in for_types)
        elif isinstance(node, ast.ImportFrom):
            module = absolute(node, package)
            for alias in node.names:
                yield Import(node.lineno, module, f"{module}.{alias.name}", id(node) in for_types)


def guarded_by_type_checking(block: ast.AST) -> Iterator[ast.AST]:
    """What runs only for type checkers in this `if`; its `else` does run."""
    if isinstance(block, ast.If) and ast.unparse(block.test) in {"TYPE_CHECKING", "typing.TYPE_CHECKING"}:
        for statement in block.body:
            yield from ast.walk(statement)


def absolute(node: ast.ImportFrom, package: str) -> str:
    if node.level == 0:
        assert node.module is not None
        return node.module
    parts = package.split(".")
    base = ".".join(parts[: len(parts) - node.level + 1])
    return f"{base}.{node.module}" if node.module else base


def part_of(module: str) -> str:
    """The part of the core that a module lies in: the first folder or file under it, "" for mpreg_core itself.

    Each feature is a part of its own.
    """
    first, *below = module.split(".")[1:] or [""]
    if first == "features" and below and f"{first}/{below[0]}" in LEVEL:
        return f"{first}/{below[0]}"
    return next((name for name in FACADE if first.startswith(name)), first)


def part_imported(found: Import) -> str:
    """The part that an import reaches; `from mpreg_core import x` reaches a folder `x`, or the facade's own name."""
    part = part_of(found.target)
    return "" if found.module == "mpreg_core" and part not in LEVEL else part


def core_complaints(source: str, module: str, *, is_package: bool = False) -> list[str]:
    """What a module of the core, named in full, imports against the rules."""
    package = module if is_package else module.rpartition(".")[0]
    part = part_of(module)
    if part not in LEVEL:
        return [f"{module}: {part} has no layer; give it one in LAYERS"]
    is_pure = part.partition("/")[0] in PURE
    complaints = []
    for found in imports_of(source, package):
        where = f"{module}:{found.line}"
        root, name = found.target.split(".")[0], found.target
        if root == "mpreg_core":
            imported = part_imported(found)
            if imported not in LEVEL:
                complaints.append(f"{where}: {imported} has no layer; give it one in LAYERS")
            elif LEVEL[imported] > LEVEL[part]:
                complaints.append(f"{where}: {part or 'mpreg_core'} may not import {name}, which is a layer above it")
        elif root == "mpreg_client":
            if is_pure and part_of(found.target) not in PURE_CLIENT:
                complaints.append(f"{where}: {part} is pure, it may not import {name}")
        elif root == "mpreg_values":  # as pure as any part
            if LEVEL[part] < LEVEL["features/state"]:
                complaints.append(f"{where}: only replicated keys need {name}")
        elif root == "mpreg_config":
            if LEVEL[part] < LEVEL["config"]:
                complaints.append(f"{where}: only what reads a configuration needs {name}")
        elif root == "mpreg_keys":
            if LEVEL[part] < LEVEL["runtime"]:
                complaints.append(f"{where}: only what meets the network needs {name}")
        elif root == "mpreg_tokens":
            if part != "security":
                complaints.append(f"{where}: only `tokens_of` needs {name}")
        elif root == "mpreg" or root.startswith("mpreg_"):
            complaints.append(f"{where}: the core never imports a plugin, got {name}")
        elif is_pure and root in IMPURE and not found.for_types and part not in PURE_EXCEPT.get(name, ()):
            complaints.append(f"{where}: {part} is pure, it may not import {name}; effects go out, time comes in")
    return complaints


def plugin_complaints(source: str, module: str, *, is_package: bool = False, is_test: bool = False) -> list[str]:
    """What a plugin's module imports beyond itself, the public core, the toolbox and third parties."""
    package = module if is_package else module.rpartition(".")[0]
    modules = PUBLIC_MODULES.keys() | INTERNAL_MODULES.get(module.split(".")[0], set())
    complaints = []
    for found in imports_of(source, package):
        root = found.target.split(".")[0]
        if root == "mpreg_core":
            name = found.target.removeprefix("mpreg_core.")  # `from mpreg_core import node` reaches a folder
            if not {found.module, found.target} & modules and name not in PUBLIC_NAMES:
                complaints.append(f"{module}:{found.line}: {found.target} is not public; ask mpreg_core to export it")
        elif root == "mpreg_toolbox" != module.split(".")[0]:
            if found.module != root or found.target.removeprefix("mpreg_toolbox.") not in mpreg_toolbox.__all__:
                complaints.append(f"{module}:{found.line}: {found.target} is not public; see mpreg_toolbox/__init__.py")
        elif root == "mpreg_testkit" and is_test:
            if found.module != root or found.target.removeprefix("mpreg_testkit.") not in mpreg_testkit._HOME:
                complaints.append(f"{module}:{found.line}: {found.target} is not public; see mpreg_testkit/__init__.py")
        elif found.module == SHARED_MODULES.get(module.split(".")[0]):
            pass
        elif root == "mpreg_cli" and {found.module, found.target} & mpreg_cli.PUBLIC_MODULES.keys():
            pass  # what commands share
        elif (root == "mpreg" or root.startswith("mpreg_")) and root != module.split(".")[0]:
            complaints.append(f"{module}:{found.line}: a plugin never imports another, got {found.target}")
    return complaints


# --- the checkers bite ---


@pytest.mark.parametrize(
    ("module", "source", "complaint"),
    [
        ("mpreg_core.wire.codec", "from mpreg_core.features.core import NodeCore", "a layer above"),
        ("mpreg_core.wire.codec", "from mpreg_core import node", "a layer above"),
        ("mpreg_core.wire.codec", "import mpreg_core.runtime.driver", "a layer above"),
        ("mpreg_core.wire.codec", "from ..plugin import discovery", "a layer above"),
        ("mpreg_core.wire.codec", "from mpreg_core import Member", "a layer above"),
        ("mpreg_core.node.core", "def f():\n    from mpreg_core.config import load", "a layer above"),
        ("mpreg_core.node.core", "from mpreg_core.plugin import registry", "a layer above"),
        (
            "mpreg_core.runtime.driver",
            "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import mpreg_core.assembly",
            "a layer above",
        ),
        ("mpreg_core.embed", "from mpreg_cli.program import main", "never imports a plugin"),
        ("mpreg_core.node.core", "import time", "pure"),
        ("mpreg_core.node.core", "import os.path", "pure"),
        ("mpreg_core.contracts.transport", "from anyio.abc import TaskStatus", "pure"),
        ("mpreg_core.contracts.strategy", "import random", "pure"),
        ("mpreg_core.contracts.strategy", "from random import randint", "pure"),
        ("mpreg_core.features.state.store", "from random import Random", "pure"),
        ("mpreg_core.features.state.store", "if TYPE_CHECKING:\n    x = 1\nelse:\n    import uuid", "pure"),
        ("mpreg_core.features.core", "from mpreg_client.sockets import dial", "pure"),
        ("mpreg_core.runtime.driver", "import mpreg_testkit", "never imports a plugin"),
        ("mpreg_core.planning", "from mpreg.production import ProductionNode", "never imports a plugin"),
        ("mpreg_core.plugin.registry", "import mpreg_core.client_frames", "a layer above"),
        ("mpreg_core.node.core", "from mpreg_values.clock import HybridClock", "only replicated keys"),
        ("mpreg_core.planning", "from mpreg_tokens import Tokens", "only `tokens_of`"),
        ("mpreg_core.features.core", "from mpreg_config.yaml import read_file", "only what reads a configuration"),
        ("mpreg_core.helpers.text", "", "has no layer"),
        ("mpreg_core.embed.node", "import mpreg_core.helpers.text", "has no layer"),
    ],
)
def test_a_planted_import_in_the_core_is_found(module: str, source: str, complaint: str) -> None:
    (found,) = core_complaints(source, module)
    assert complaint in found


@pytest.mark.parametrize(
    ("module", "source"),
    [
        (
            "mpreg_core.wire.codec",
            "import msgspec\nfrom mpreg_core import ids, __version__\nimport mpreg_core.contracts.members",
        ),
        ("mpreg_core.wire.codec", "from . import envelope\nfrom .envelope import Envelope"),
        ("mpreg_core.node.core", "from random import Random"),
        ("mpreg_core.node.core", "from mpreg_client.wire.codec import Envelope"),
        ("mpreg_core.contracts.transport", "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import anyio"),
        ("mpreg_core.runtime.clock", "import time\nfrom mpreg_core.node import core"),
        ("mpreg_core.embed.node", "from mpreg_core import Node\nfrom mpreg_core.assembly import build"),
    ],
)
def test_an_import_within_the_rules_is_left_alone(module: str, source: str) -> None:
    assert core_complaints(source, module) == []


@pytest.mark.parametrize(
    ("source", "complaint"),
    [
        ("from mpreg_core.contracts.effects import Send", "not public"),
        ("from mpreg_core import contracts", "not public"),
        ("import mpreg_core.node", "not public"),
        ("import mpreg_core", "not public"),
        ("from mpreg_core.limits import FRAME_BYTES_MAX", "not public"),
        ("from mpreg_core import limits", "not public"),
        ("from mpreg_core.errors import MpregError", "not public"),
        ("from mpreg_testkit import check_strategy", "never imports another"),
        ("from mpreg_core.driving import NodeCore", "not public"),
        ("import mpreg_detector_phi.machine", "never imports another"),
        ("from mpreg_toolbox.routing import Ways", "not public"),
        ("from mpreg_toolbox import timers", "not public"),
        ("from mpreg.health import HealthChecker", "never imports another"),
    ],
)
def test_a_planted_import_in_a_plugin_is_found(source: str, complaint: str) -> None:
    (found,) = plugin_complaints(source, "mpreg_detector_swim.machine")
    assert complaint in found


def test_a_plugin_may_import_itself_the_public_core_and_the_toolbox() -> None:
    source = "from mpreg_core import Send, __version__, client\nfrom mpreg_core.sockets import dial\nfrom . import x"
    source += "\nfrom mpreg_toolbox import Timers"
    assert plugin_complaints(source, "mpreg_detector_swim.machine") == []


def test_a_plugins_tests_may_also_import_the_simulator_and_the_kit() -> None:
    source = "from mpreg_testkit import World, check_strategy"
    assert plugin_complaints(source, "mpreg_detector_swim.test_swim", is_test=True) == []
    (found,) = plugin_complaints("from mpreg_testkit.sim.world import World", "mpreg_detector_swim.test", is_test=True)
    assert "not public" in found


# --- the tree ---


def modules_under(folder: Path, base: Path) -> Iterator[tuple[str, str, bool]]:
    """Full name, text and whether it is a package, of each module under `folder`, which is imported from `base`."""
    for path in sorted(folder.rglob("*.py")):
        module = ".".join(path.relative_to(base).with_suffix("").parts)
        yield module.removesuffix(".__init__"), path.read_text(encoding="utf-8"), path.name == "__init__.py"


def test_the_core_keeps_its_layers_and_its_purity() -> None:
    complaints = []
    for module, source, is_package in modules_under(ROOT / "mpreg_core", ROOT):
        complaints += core_complaints(source, module, is_package=is_package)
    assert not complaints, "\n".join(complaints)


def test_the_client_library_is_below_the_core_and_what_nodes_share_of_it_is_pure() -> None:
    complaints = []
    for module, source, is_package in modules_under(
        ROOT / "contrib/mpreg-client/mpreg_client", ROOT / "contrib/mpreg-client"
    ):
        for found in imports_of(source, module if is_package else module.rpartition(".")[0]):
            root = found.target.split(".")[0]
            is_shared = part_of(module) in PURE_CLIENT
            if (root.startswith("mpreg") and root != "mpreg_client") or (is_shared and root in IMPURE):
                complaints.append(f"{module}:{found.line}: {found.target}")
    assert not complaints, "\n".join(complaints)


def test_the_values_know_nothing_but_what_is_pure_of_the_client_library() -> None:
    folder = ROOT / "contrib/mpreg-values"
    found = {
        each.target for _, source, _ in modules_under(folder, folder) for each in imports_of(source, "mpreg_values")
    }
    others = {name for name in found if name.startswith("mpreg_") and not name.startswith("mpreg_values.")}
    assert {name.split(".")[0] for name in others} == {"mpreg_client"}
    assert {part_of(name) for name in others} <= PURE_CLIENT
    assert {name for name in found if name.split(".")[0] in IMPURE} == set()


def test_the_toolbox_is_pure() -> None:
    folder = ROOT / "plugins" / "mpreg-toolbox"
    found = {each for _, source, _ in modules_under(folder, folder) for each in imports_of(source, "mpreg_toolbox")}
    assert len(found) > 10
    assert {each.target for each in found if each.target.split(".")[0] in IMPURE} == set()


def test_the_testkit_and_the_program_use_all_that_the_core_lists_for_them() -> None:
    used = set()
    for name in ("mpreg-testkit", "mpreg-cli"):
        for module, source, is_package in modules_under(ROOT / "plugins" / name, ROOT / "plugins"):
            package = module if is_package else module.rpartition(".")[0]
            used |= {found.target for found in imports_of(source, package) if found.module == "mpreg_core.driving"}
    assert used == {f"mpreg_core.driving.{name}" for name in driving._HOME}


def circles(imports: dict[str, set[str]]) -> list[str]:
    """The modules that reach themselves again."""
    reached = {module: set(found) for module, found in imports.items()}
    grew = True
    while grew:
        grew = False
        for module, found in reached.items():
            more = set().union(found, *(reached.get(each, ()) for each in found))
            grew |= len(more) > len(found)
            reached[module] = more
    return sorted(module for module, found in reached.items() if module in found)


def test_a_planted_circle_is_found() -> None:
    assert circles({"a": {"b"}, "b": {"c"}, "c": {"b"}, "d": {"a"}}) == ["b", "c"]


def test_no_module_of_the_core_needs_itself() -> None:
    """What is imported for types counts as well: a reader has to follow it, too. `__version__` is a constant."""
    modules = list(modules_under(ROOT / "mpreg_core", ROOT))
    names = {name for name, _, _ in modules} - {"mpreg_core"}
    imports = {
        name: {
            found.target if found.target in names else found.module
            for found in imports_of(source, name if is_package else name.rpartition(".")[0])
        }
        & names
        for name, source, is_package in modules
        if name != "mpreg_core"
    }
    assert circles(imports) == []


PROJECTS = [*sorted((ROOT / "plugins").glob("mpreg-*")), ROOT / "contrib" / "mpreg-gossip-ring"]


@pytest.mark.parametrize("project", PROJECTS, ids=lambda project: project.name)
def test_a_plugin_sees_the_public_core_and_no_other_plugin(project: Path) -> None:
    complaints = []
    for module, source, is_package in modules_under(project / project.name.replace("-", "_"), project):
        complaints += plugin_complaints(source, module, is_package=is_package)
    for module, source, is_package in modules_under(project / "tests", project):
        own_name = f"{project.name.replace('-', '_')}.{module}"
        complaints += plugin_complaints(source, own_name, is_package=is_package, is_test=True)
    assert not complaints, "\n".join(complaints)


@pytest.mark.parametrize("family", TEMPLATES)
def test_a_new_plugin_project_sees_the_public_core(family: str) -> None:
    complaints = []
    for path, source in project("mine", family).items():
        if path.startswith("mpreg_mine/") and path.endswith(".py"):
            complaints += plugin_complaints(source, path.removesuffix(".py").replace("/", "."))
    assert not complaints, "\n".join(complaints)
