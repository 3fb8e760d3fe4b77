"""Imports run one way: core < client < node < optional parts < `mpreg`.

Inside the node: kernel < features < runtime < api < builtin. All up to `features` is pure.

The rules are tables, the checkers are functions from source text to complaints. So each rule is shown to bite on a
planted violation before it is asked about the tree.
"""

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

import mpreg_admin_http
import mpreg_cli
import mpreg_core
import mpreg_node
import mpreg_testkit
from mpreg_core import toolbox
from mpreg_testkit.commands.new import TEMPLATES, project

ROOT = Path(__file__).resolve().parents[2]


def below(package: str, names: str) -> tuple[str, ...]:
    return tuple(f"{package}.{name}" for name in names.split())


def node(names: str) -> tuple[str, ...]:
    return below("mpreg_node", names)


def features(names: str) -> tuple[str, ...]:
    return below("mpreg_node.features", names)


# Lowest first. A module belongs to the longest name that it begins with. It may import its own layer and those below.
PURE_LAYERS = (
    below("mpreg_core", "backoff errors ids names signatures units limits __version__"),
    below("mpreg_core", "api contracts frames hookspecs"),
    ("mpreg_core", "mpreg_core.toolbox"),
    below("mpreg_client", "values"),
    below("mpreg_client", "calls.states messages.trie shortcuts wire __version__"),
    below("mpreg_client.flow_control", "byte_window fair_queue"),
    node("access wire __version__"),
    node("kernel"),
    node("crdt"),
    below("mpreg_node.config", "decode placeholders problems quantities redact"),  # a swap decodes options
    features("shared"),
    features("topology"),
    features("registry messages"),
    features("requests"),
    features("state clients"),
    features("failover probes"),
    features("identity"),
    features("spec"),
    features("node_core backup locks operations swap"),
    node("features"),
)
IMPURE_LAYERS = (
    below("mpreg_core", "sockets durable_files"),
    below("mpreg_client", "catalog flow_control"),
    below("mpreg_client", "keys runtime"),
    below("mpreg_client", "interfaces locks messages middleware"),
    below("mpreg_client", "connection parts queues"),
    below("mpreg_client", "bodies streams"),
    below("mpreg_client", "calls"),
    below("mpreg_client", "federation"),
    below("mpreg_client", "client"),
    ("mpreg_client", *below("mpreg_client", "sync")),
    node("config storage"),
    node("plugins observe"),
    node("security"),
    node("runtime"),
    node("plan"),
    node("assembly"),
    ("mpreg_node", *node("api")),
    node("builtin"),
)
LEVEL = {name: level for level, names in enumerate((*PURE_LAYERS, *IMPURE_LAYERS)) for name in names}
PACKAGES = ("mpreg_core", "mpreg_client", "mpreg_node")
"""Lowest first."""

FALLS_BACK = node("features.requests plugins")
"""These may import the default balancer, which replaces one that fails."""

IMPURE = {"anyio", "asyncio", "logging", "os", "random", "secrets", "socket", "threading", "time", "uuid"}
# Machines are handed their random generator; only the modules that hand it on may name its type. A UUID is only named.
PURE_EXCEPT = {
    "uuid.UUID": {"mpreg_client.values"},
    "random.Random": {"mpreg_core.contracts", "mpreg_node.kernel", "mpreg_node.features.locks"},
}

# The list of what is public is mpreg_core/__init__.pyi; this file has none of its own.
PUBLIC_NAMES = {"__version__", *mpreg_core._HOME}
ON_THE_NODE = (
    "mpreg_admin_http",
    "mpreg_cli",
    "mpreg_consul",
    "mpreg_dns",
    "mpreg_gateway",
    "mpreg_queues",
    "mpreg_recorder",
    "mpreg_testkit",
)
"""These require the node of their own version, and may import its modules unless they are `LISTENERS`.

Other plugins see the public core.
"""
LISTENERS = {
    "mpreg_consul": (mpreg_node, mpreg_admin_http),
    "mpreg_dns": (mpreg_node,),
    "mpreg_gateway": (mpreg_node, mpreg_admin_http),
}
"""Listeners see only the public names of these packages, as those of third parties do."""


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


def part_of(name: str) -> str:
    """The entry of the layers that a module or a name belongs to."""
    while name not in LEVEL:
        name = name.rpartition(".")[0]
    return name


def layer_complaints(source: str, module: str, *, is_package: bool = False) -> list[str]:
    """What a module of the core, the client or the node imports against the rules."""
    part = part_of(module)
    if part in ("mpreg_client", "mpreg_node", "mpreg_node.features") and part != module:
        return [f"{module} has no layer; give it one"]
    is_pure = LEVEL[part] < len(PURE_LAYERS)
    complaints = []
    for found in imports_of(source, module if is_package else module.rpartition(".")[0]):
        where = f"{module}:{found.line}"
        root, name = found.target.split(".")[0], found.target
        if root in PACKAGES:
            if PACKAGES.index(root) > PACKAGES.index(part.split(".")[0]) or LEVEL[part_of(name)] > LEVEL[part]:
                complaints.append(f"{where}: {part} may not import {name}, which is a layer above it")
        elif root == "mpreg_balancer_nearest" and part in FALLS_BACK:
            continue
        elif root == "mpreg" or root.startswith("mpreg_"):
            complaints.append(f"{where}: {part} never imports a plugin, got {name}")
        elif is_pure and root in IMPURE and not found.for_types and part not in PURE_EXCEPT.get(name, ()):
            complaints.append(f"{where}: {part} is pure, it may not import {name}; effects go out, time comes in")
    if is_pure and part.startswith("mpreg_node"):  # the core's contracts declare async methods
        coroutines = (each for each in ast.walk(ast.parse(source)) if isinstance(each, ast.AsyncFunctionDef))
        complaints += [f"{module}:{each.lineno}: {part} is pure, {each.name} may not be async" for each in coroutines]
    return complaints


def plugin_complaints(source: str, module: str, *, is_package: bool = False, is_test: bool = False) -> list[str]:
    """What a plugin's module imports beyond itself, the public core and third parties."""
    own = module.split(".")[0]
    complaints = []
    for found in imports_of(source, module if is_package else module.rpartition(".")[0]):
        root, where = found.target.split(".")[0], f"{module}:{found.line}"
        if package := next((each for each in LISTENERS.get(own, ()) if each.__name__ == root), None):
            if found.target.removeprefix(f"{root}.") not in package._HOME:
                complaints.append(f"{where}: {found.target} is not public; see {root}/__init__.pyi")
            continue
        if root in PACKAGES and own in ON_THE_NODE:
            continue
        if (own, found.module) == ("mpreg_gateway", "mpreg_applications.egress"):  # one filter for all calls
            continue
        if found.module == toolbox.__name__:
            if found.target.rpartition(".")[2] not in toolbox.__all__:
                complaints.append(f"{where}: {found.target} is not public; see mpreg_core/toolbox/__init__.py")
        elif root == "mpreg_core":
            name = found.target.removeprefix("mpreg_core.")  # `from mpreg_core import contracts` reaches a folder
            if not {found.module, found.target} & mpreg_core.PUBLIC_MODULES.keys() and name not in PUBLIC_NAMES:
                complaints.append(f"{where}: {found.target} is not public; ask mpreg_core to export it")
        elif root == "mpreg_testkit" and is_test:
            if found.module != root or found.target.removeprefix("mpreg_testkit.") not in mpreg_testkit._HOME:
                complaints.append(f"{where}: {found.target} is not public; see mpreg_testkit/__init__.py")
        elif root == "mpreg_cli" and {found.module, found.target} & mpreg_cli.PUBLIC_MODULES.keys():
            pass  # what commands share
        elif (root == "mpreg" or root.startswith("mpreg_")) and root != own:
            complaints.append(f"{where}: a plugin never imports another, got {found.target}")
    return complaints


# --- the checkers bite ---


@pytest.mark.parametrize(
    ("module", "source", "complaint"),
    [
        ("mpreg_core.frames.codec", "from mpreg_node.features.node_core import NodeCore", "a layer above"),
        ("mpreg_core.frames.codec", "from mpreg_core import Member", "a layer above"),
        ("mpreg_core.sockets.peers", "from mpreg_client.wire import frames", "a layer above"),
        ("mpreg_client.client", "from mpreg_node.kernel import state", "a layer above"),
        ("mpreg_node.wire.seal", "from mpreg_node import kernel", "a layer above"),
        ("mpreg_node.wire.seal", "import mpreg_node.runtime.driver", "a layer above"),
        ("mpreg_node.wire.seal", "from ..plugins import discovery", "a layer above"),
        ("mpreg_node.kernel.hierarchy.join", "def f():\n    from mpreg_node.config import load", "a layer above"),
        ("mpreg_node.kernel.hierarchy.join", "from mpreg_node.crdt.clock import HybridLogicalClock", "a layer above"),
        ("mpreg_node.runtime.driver", "if TYPE_CHECKING:\n    import mpreg_node.assembly", "a layer above"),
        ("mpreg_node.features.node_core", "from mpreg_core.sockets import dial", "a layer above"),
        ("mpreg_node.features.node_core", "from mpreg_client.connection.link import Link", "a layer above"),
        ("mpreg_node.api", "from mpreg_cli.program import main", "never imports a plugin"),
        ("mpreg_node.runtime.driver", "import mpreg_testkit", "never imports a plugin"),
        ("mpreg_node.plan", "from mpreg.production import ProductionNode", "never imports a plugin"),
        ("mpreg_node.kernel.hierarchy.join", "from mpreg_node.storage.wal import make_folder", "a layer above"),
        ("mpreg_node.kernel.journal", "import os", "pure"),
        ("mpreg_node.features.shared.journaled_store", "import time", "pure"),
        ("mpreg_node.kernel.hierarchy.join", "import time", "pure"),
        ("mpreg_node.kernel.hierarchy.join", "import os.path", "pure"),
        ("mpreg_node.crdt.store", "from random import Random", "pure"),
        ("mpreg_node.features.state.clock", "if TYPE_CHECKING:\n    x = 1\nelse:\n    import uuid", "pure"),
        ("mpreg_core.contracts.transport", "from anyio.abc import TaskStatus", "pure"),
        ("mpreg_core.contracts.strategy", "import random", "pure"),
        ("mpreg_core.contracts.strategy", "from random import randint", "pure"),
        ("mpreg_core.toolbox.timers", "import time", "pure"),
        ("mpreg_client.wire.frames", "import time", "pure"),
        ("mpreg_node.features.locks.leases", "async def renew(): ...", "pure"),
        ("mpreg_node.features.locks.leases", "from mpreg_node import FeatureContext", "a layer above"),
        ("mpreg_node.features.swap.feature", "if TYPE_CHECKING:\n    import mpreg_node.plan", "a layer above"),
        ("mpreg_node.api.node", "from mpreg_node.builtin.locks import api", "a layer above"),
        ("mpreg_node.features.loose_file", "", "has no layer"),
        ("mpreg_node.helpers.text", "", "has no layer"),
    ],
)
def test_a_planted_import_is_found(module: str, source: str, complaint: str) -> None:
    (found,) = layer_complaints(source, module)
    assert complaint in found


@pytest.mark.parametrize(
    ("module", "source"),
    [
        ("mpreg_core.frames.codec", "import msgspec\nfrom mpreg_core import ids, __version__"),
        ("mpreg_core.frames.codec", "from . import framing\nfrom .framing import Framer"),
        ("mpreg_node.kernel.hierarchy.join", "from random import Random"),
        ("mpreg_node.kernel.hierarchy.join", "from mpreg_client.wire.frames import Hello"),
        ("mpreg_core.contracts.transport", "if TYPE_CHECKING:\n    import anyio"),
        ("mpreg_node.runtime.clock", "import time\nfrom mpreg_node.kernel import kernel"),
    ],
)
def test_an_import_within_the_rules_is_left_alone(module: str, source: str) -> None:
    assert layer_complaints(source, module) == []


@pytest.mark.parametrize(
    ("source", "complaint"),
    [
        ("from mpreg_core.contracts.effects import Send", "not public"),
        ("from mpreg_core import contracts", "not public"),
        ("import mpreg_core", "not public"),
        ("from mpreg_core.limits import FRAME_BYTES_MAX", "not public"),
        ("from mpreg_core import limits", "not public"),
        ("from mpreg_core.errors import MpregError", "not public"),
        ("from mpreg_core.toolbox.routing import distance_km", "not public"),
        ("from mpreg_core.toolbox import timers", "not public"),
        ("from mpreg_testkit import check_strategy", "never imports another"),
        ("from mpreg_node import Node", "never imports another"),
        ("from mpreg_client import Client", "never imports another"),
        ("import mpreg_detector_phi.machine", "never imports another"),
        ("from mpreg.health import HealthChecker", "never imports another"),
    ],
)
def test_a_planted_import_in_a_plugin_is_found(source: str, complaint: str) -> None:
    (found,) = plugin_complaints(source, "mpreg_detector_swim.machine")
    assert complaint in found


@pytest.mark.parametrize(
    "source",
    [
        "from mpreg_node.api.listeners import listening",
        "from mpreg_node import plan",
        "import mpreg_node",
        "if TYPE_CHECKING:\n    from mpreg_admin_http.backend import Backend",
    ],
)
def test_a_planted_inner_import_in_a_listener_is_found(source: str) -> None:
    (found,) = plugin_complaints(source, "mpreg_gateway.server")
    assert "not public" in found


def test_a_plugin_may_import_itself_the_public_core_and_the_toolbox() -> None:
    source = "from mpreg_core import Send, __version__\nfrom mpreg_core.sockets import dial\nfrom . import x"
    source += "\nfrom mpreg_core.toolbox import Timers"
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


def modules_of(folder: Path) -> Iterator[tuple[str, str, bool]]:
    return modules_under(folder, folder.parent)


FOLDERS = [ROOT / "mpreg_core", *sorted(ROOT.glob("plugins/*/mpreg_*")), ROOT / "contrib/mpreg"]


@pytest.mark.parametrize("folder", [each for each in FOLDERS if each.name in PACKAGES], ids=lambda each: each.name)
def test_the_layers_and_their_purity_are_kept(folder: Path) -> None:
    complaints = []
    for module, source, is_package in modules_of(folder):
        complaints += layer_complaints(source, module, is_package=is_package)
    assert not complaints, "\n".join(complaints)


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


@pytest.mark.slow
@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: folder.name)
def test_no_module_needs_itself(folder: Path) -> None:
    """Imports for types and inside functions count as well: a reader has to follow them, too."""
    modules = [each for each in modules_of(folder) if each[0] != folder.name]  # the package's names load lazily
    names = {name for name, _, _ in modules}
    imports = {
        name: {
            found.target if found.target in names else found.module
            for found in imports_of(source, name if is_package else name.rpartition(".")[0])
        }
        & names
        for name, source, is_package in modules
    }
    assert circles(imports) == []


PROJECTS = [
    *(each for each in sorted(ROOT.glob("plugins/mpreg-*")) if each.name not in ("mpreg-client", "mpreg-node")),
    ROOT / "contrib" / "mpreg-balancer-cheapest",
    ROOT / "contrib" / "mpreg-balancer-fair-shares",
    ROOT / "contrib" / "mpreg-balancer-residency",
    ROOT / "contrib" / "mpreg-gossip-ring",
]


@pytest.mark.slow
@pytest.mark.parametrize("project", PROJECTS, ids=lambda project: project.name)
def test_a_plugin_sees_the_public_core_and_no_other_plugin(project: Path) -> None:
    complaints = []
    for module, source, is_package in modules_under(project / project.name.replace("-", "_"), project):
        complaints += plugin_complaints(source, module, is_package=is_package)
    for module, source, is_package in modules_under(project / "tests", project):
        own_name = f"{project.name.replace('-', '_')}.{module}"
        complaints += plugin_complaints(source, own_name, is_package=is_package, is_test=True)
    assert not complaints, "\n".join(complaints)


@pytest.mark.slow
@pytest.mark.parametrize("family", TEMPLATES)
def test_a_new_plugin_project_sees_the_public_core(family: str) -> None:
    complaints = []
    for path, source in project("mine", family).items():
        if path.startswith("mpreg_mine/") and path.endswith(".py"):
            complaints += plugin_complaints(source, path.removesuffix(".py").replace("/", "."))
    assert not complaints, "\n".join(complaints)
