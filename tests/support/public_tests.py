"""Selects the tests of a tree that use only public names, by reading their source.

The unit is a top-level statement. A test reaches the statements that define the names and fixtures that it uses, and
so on through its file, the `conftest.py` files above it and the support modules. It is public unless a statement that
it reaches has one of these:

- a private name of mpreg: in an import, in a string that names what to patch, or in a program inside a string;
- an attribute with a leading underscore, unless its own file defines it;
- a look at mpreg's source, tools, benchmarks or generated reference. Other pages may be read, since their examples
  are programs.

A private path to a public object counts as public. `Tree.prune` rewrites such imports, and removes all statements that
no selected test reaches. So a selected test cannot use a private import that the analysis has missed.
"""

import ast
import copy
import re
from collections import defaultdict
from dataclasses import dataclass, field
from functools import cached_property

SEARCHED = ("tests/support", "tests/programs", "contrib/examples")
"""The folders from which tests import."""

SETUP = ("certificates", "command_line", "free_ports", "real_nodes", "real_time", "recorded", "virtual_clock")
"""Support modules that prepare what a test needs: certificates, the command line, ports, nodes, recordings, clocks.

Their functions use private names, but are not the subject of a test. So those are not analysed, and a run takes these
modules from the tree whose code it tests.
"""

SETUP_NAMES = {"mpreg_node.config.load.read_config"}
"""Private names that fixtures outside of test files may use to start a node."""

NOT_BEHAVIOUR = {
    "tests/bench/": "measures speed",
    "tests/combination/": "needs an environment of its own",
    "tests/compat/": "needs git's history",
    "tests/cost/": "measures speed",
    "tests/tidy/": "reads the source tree",
}

PRIVATE_NAME, PRIVATE_ATTRIBUTE = "uses a private name", "uses a private attribute"
SOURCE_TREE, NO_MPREG = "reads the source tree", "does not use mpreg"

SOURCE_PATH = re.compile(
    r"""\bcontrib(/|'\ /\ ')(benchmarks|mpreg|tools) | \bdocs(/|'\ /\ ')reference | /\ '(plugins|mpreg_core)[/']
    | 'git' | \bgetsource\( | \bcopytree\(ROOT | \(ROOT\ /\ \w+\)\.exists\(""",
    re.VERBOSE,
)
IMPORT_IN_STRING = re.compile(
    r"\bfrom (mpreg[\w.]*) import (\w+(?: as \w+)?(?:, \w+(?: as \w+)?)*)|\bimport (mpreg[\w.]*)"
)
PATH_IN_STRING = re.compile(r"(mpreg_\w+\.[\w.]*\w)\.?")
SCHEDULING = re.compile(r"pytest\.mark\.(slow|timeout|usefixtures\('\w+_clock'\))")
DOCSTRING = re.compile(r'^ *""".*?"""$\n?', re.M | re.S)
OF_PYTHON = {"_asdict", "_exit", "_fields", "_replace"}
OF_ANYIO = ("stream", "_transport")
FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)


@dataclass(frozen=True)
class Verdict:
    """`reason` says why a test is left out, and `detail` names the first evidence. Both are empty for a public test."""

    reason: str = ""
    detail: str = ""
    reached: frozenset = frozenset()


@dataclass(eq=False)
class Statement:
    """A top-level statement. An import of several names is one statement for each name."""

    module: Module
    node: ast.stmt
    name: str = ""
    imported: str = ""

    @cached_property
    def nodes(self):
        return [] if self.imported else [*ast.walk(self.node)]

    @cached_property
    def text(self):
        """The code without its layout, comments, docstrings, and the marks that only say when it runs."""
        if self.imported:
            return self.imported
        if hasattr(self.node, "decorator_list"):
            node = copy.copy(self.node)
            node.decorator_list = [it for it in node.decorator_list if not SCHEDULING.match(ast.unparse(it))]
            return unparse(node)
        return unparse(self.node)

    @cached_property
    def strings(self):
        docstrings = {id(it.value) for it in self.nodes if isinstance(it, ast.Expr)}
        constants = [it for it in self.nodes if isinstance(it, ast.Constant) and id(it) not in docstrings]
        return [it.value for it in constants if isinstance(it.value, str)]

    @cached_property
    def imports(self):
        if self.imported:
            return [self.imported]
        return [path for node in self.nodes for _, path in imports_of(node)]

    @cached_property
    def globals(self):
        return sorted(free_names(self.node)) if self.nodes else []

    @cached_property
    def decorators(self):
        return " ".join(map(ast.unparse, getattr(self.node, "decorator_list", ())))

    @property
    def is_fixture(self):
        return re.search(r"\bpytest\.fixture\b", self.decorators) is not None

    @property
    def is_test(self):
        prefix = "Test" if isinstance(self.node, ast.ClassDef) else "test" if isinstance(self.node, FUNCTIONS) else None
        return prefix is not None and self.name.startswith(prefix) and not self.is_fixture

    @property
    def is_setup(self):
        return self.module.is_setup and isinstance(self.node, (*FUNCTIONS, ast.ClassDef))

    @cached_property
    def fixtures(self):
        """The names of the fixtures that it requests."""
        names, given = ["anyio_backend"] if self.is_test else [], set()  # anyio's plugin requests it
        if self.is_test or self.is_fixture:
            functions = [self.node] if isinstance(self.node, FUNCTIONS) else self.node.body
            names += [arg.arg for it in functions if isinstance(it, FUNCTIONS) for arg in it.args.args]
        for call in self.nodes:
            if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.args:
                if call.func.attr in ("usefixtures", "getfixturevalue"):
                    names += [it.value for it in call.args if isinstance(it, ast.Constant)]
                elif call.func.attr == "parametrize" and not any(it.arg == "indirect" for it in call.keywords):
                    given.update(re.findall(r"\w+", ast.unparse(call.args[0])))
        return [name for name in names if name not in given]


@dataclass(eq=False)
class Module:
    path: str
    statements: list = field(default_factory=list)
    bindings: dict = field(default_factory=lambda: defaultdict(list))
    effects: list = field(default_factory=list)
    """The statements that count for anybody who imports the module."""

    attributes: set = field(default_factory=set)
    """The attributes with a leading underscore that its own classes have."""

    @property
    def is_setup(self):
        return self.path.removeprefix("tests/support/").removesuffix(".py") in SETUP

    @property
    def is_test_file(self):
        return self.path.rpartition("/")[2].startswith("test_")

    @property
    def is_prunable(self):
        """Programs stay whole, because tests run them and compare them with pages."""
        return self.is_test_file or self.path.startswith("tests/support/") or self.path.endswith("/conftest.py")

    def read(self, text):
        self.attributes.update(re.findall(r"\bself\.(_\w+)", text))
        for node in ast.parse(text).body:
            if found := imports_of(node):
                for name, path in found:
                    self._add(Statement(self, node, name, path), [] if path.startswith("__future__") else [name])
            elif isinstance(node, (*FUNCTIONS, ast.ClassDef)):
                self._add(Statement(self, node, node.name), [node.name])
            else:
                self._add(Statement(self, node), names_changed_by(node))
        return self

    def _add(self, statement, names):
        self.statements.append(statement)
        for name in names:
            self.bindings[name].append(statement)
        if self.is_setup:
            return
        if not names or any(name.startswith("pytest") and name != "pytest" for name in names):
            self.effects.append(statement)


def unparse(node):
    return DOCSTRING.sub("", ast.unparse(node))


def imports_of(node):
    """The names that an import binds, each with its dotted path."""
    if isinstance(node, ast.Import):
        return [(it.asname or it.name.partition(".")[0], it.name) for it in node.names]
    if isinstance(node, ast.ImportFrom):
        return [(it.asname or it.name, f"{'.' * node.level}{node.module or ''}.{it.name}") for it in node.names]
    return []


def names_changed_by(node):
    """The globals that an assignment or a loop binds or changes. Other statements give none, and so always count."""
    if not isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign | ast.For):
        return []
    names = []
    for it in ast.walk(node):
        if isinstance(getattr(it, "ctx", None), ast.Store):
            base = it
            while isinstance(base, ast.Attribute | ast.Subscript):
                base = base.value
            names += [base.id] if isinstance(base, ast.Name) else []
    if isinstance(node, ast.For):  # it may fill a collection
        calls = [it.func for it in ast.walk(node) if isinstance(it, ast.Call) and isinstance(it.func, ast.Attribute)]
        names += [it.value.id for it in calls if isinstance(it.value, ast.Name)]
        return names
    inner = {it.id for loop in ast.walk(node) if isinstance(loop, ast.comprehension) for it in names_in(loop.target)}
    return [name for name in names if name not in inner]


def names_in(node):
    return [it for it in ast.walk(node) if isinstance(it, ast.Name)]


def free_names(node):
    """The names that a statement may read from its module."""
    if isinstance(node, ast.Name):
        return {node.id}
    if not isinstance(node, (*FUNCTIONS, ast.Lambda)):
        return set().union(*map(free_names, ast.iter_child_nodes(node)))
    body = node.body if isinstance(node.body, list) else [node.body]
    local = {it.arg for it in ast.walk(node.args) if isinstance(it, ast.arg)}
    for statement in body:
        if isinstance(statement, ast.Assign):
            local.update(it.id for it in statement.targets if isinstance(it, ast.Name))
        elif isinstance(statement, (*FUNCTIONS, ast.ClassDef)):
            local.add(statement.name)
        elif isinstance(statement, ast.Global):
            return {it.id for it in names_in(node)}
    outside = [it for it in ast.iter_child_nodes(node) if it not in body]
    return set().union(*map(free_names, body)) - local | set().union(*map(free_names, outside))


class Tree:
    """The tests below `root`. `public` maps each path of a public object to its public path."""

    def __init__(self, root, public):
        self.root, self._public = root, public
        self._packages = {path.rpartition(".")[0] for path in public} - {""}
        self._modules, self._uses, self._faults = {}, {}, {}

    def verdicts(self, folders=("",)):
        """The verdict on each test function in some folders, by its id without parameters."""
        found = {}
        for file in sorted([*self.root.glob("tests/**/test_*.py"), *self.root.glob("contrib/examples/test_*.py")]):
            if (path := file.relative_to(self.root).as_posix()).startswith(folders):
                found |= {f"{path}::{it.name}": self._verdict(it) for it in self.module(path).statements if it.is_test}
        return found

    def has_same(self, verdict):
        """True if this tree has all the code that a test of another tree reaches, in files of the same paths."""
        for it in verdict.reached:
            if it.imported or it.module.is_setup or it.text.startswith("pytestmark"):
                continue
            if all(it.text != own.text for own in getattr(self.module(it.module.path), "statements", ())):
                return False
        return True

    def module(self, path):
        if path not in self._modules:
            file = self.root / path
            self._modules[path] = Module(path).read(file.read_text()) if file.is_file() else None
        return self._modules[path]

    def _verdict(self, test):
        for folder, reason in NOT_BEHAVIOUR.items():
            if test.module.path.startswith(folder):
                return Verdict(reason, folder)
        reached = set()
        for statement in self.reach(test):
            if fault := self._fault(statement):
                return Verdict(*fault)
            reached.add(statement)
        if not any("mpreg" in it.text for it in reached):
            return Verdict(NO_MPREG)
        return Verdict(reached=frozenset(reached))

    def reach(self, test):
        """Yield the statements that a test reaches, the nearest first."""
        parts = test.module.path.split("/")
        above = [self.module("/".join([*parts[:end], "conftest.py"])) for end in range(len(parts) - 1, 0, -1)]
        scopes = [test.module, *filter(None, above)]
        queue = [test, *(it for scope in scopes for it in self._always(scope))]
        seen = set(queue)
        for statement in queue:
            yield statement
            fixtures = [it for name in statement.fixtures for it in self._fixture(name, scopes, statement)]
            for other in (*self._used_by(statement), *fixtures):
                if other not in seen:
                    seen.add(other)
                    queue.append(other)

    def _always(self, scope):
        if scope not in self._uses:
            automatic = [it for it in scope.statements if "autouse=True" in self._definition(it).decorators]
            self._uses[scope] = [*scope.effects, *automatic]
        return self._uses[scope]

    def _fixture(self, name, scopes, asking):
        """The nearest fixture of that name. One that overrides another may request that other one."""
        for scope in scopes:
            for statement in scope.bindings.get(name, ()):
                definition = self._definition(statement)
                if definition is not asking and definition.is_fixture:
                    return [statement]
        return []

    def _definition(self, statement):
        """Follow imports from support modules to the statement that defines a name."""
        module, name = self._support(statement.imported, statement.module)
        if module is not None and module.bindings.get(name):
            return self._definition(module.bindings[name][-1])
        return statement

    def _support(self, path, importer):
        """The support module that a dotted path leads to, and the name in it."""
        if not path or path.startswith("mpreg"):
            return None, ""
        if (path, importer) not in self._uses:
            self._uses[path, importer] = self._search(path, importer)
        return self._uses[path, importer]

    def _search(self, path, importer):
        parts = path.lstrip(".").split(".")
        level = len(path) - len(path.lstrip("."))
        for folder in [importer.path.rsplit("/", level)[0]] if level else SEARCHED:
            for stem, name in (("/".join(parts), ""), ("/".join(parts[:-1]), parts[-1])):
                if module := self.module(f"{folder}/{stem}.py") or self.module(f"{folder}/{stem}/__init__.py"):
                    return module, name
        return None, ""

    def _used_by(self, statement):
        if statement.is_setup:
            return []
        if statement not in self._uses:
            own = statement.module
            used = [*own.effects, *(it for name in statement.globals for it in own.bindings.get(name, ()))]
            for path in statement.imports:
                module, name = self._support(path, own)
                if module is not None:
                    used += module.bindings.get(name, ()) if name and module.is_prunable else module.statements
            for text in statement.strings:  # a script beside the file
                if re.fullmatch(r"\w+\.py", text) and (script := self.module(f"{own.path.rpartition('/')[0]}/{text}")):
                    used += [] if text.startswith(("test_", "conftest")) else script.statements
            self._uses[statement] = used
        return self._uses[statement]

    def _fault(self, statement):
        if statement.is_setup:
            return None
        if statement not in self._faults:
            self._faults[statement] = next(self._find_faults(statement), None)
        return self._faults[statement]

    def _find_faults(self, statement):
        paths = [*statement.imports]
        for text in statement.strings:
            for module, names, whole in IMPORT_IN_STRING.findall(text):
                paths += [whole] if whole else [f"{module}.{name.split()[0]}" for name in names.split(",")]
            if found := PATH_IN_STRING.fullmatch(text):
                paths.append(found[1])
        own = statement.module
        for node in statement.nodes:
            owner, name = attribute_of(node)
            is_of_others = name in own.attributes or name in OF_PYTHON or (owner, name) == OF_ANYIO
            if re.match(r"_[a-zA-Z]", name) and not is_of_others:
                yield PRIVATE_ATTRIBUTE, name
            if owner in statement.globals and not name.startswith("__"):
                imported = [it.imported for it in own.bindings.get(owner, ()) if it.imported in self._packages]
                paths += [f"{module}.{name}" for module in imported if module.rpartition(".")[2] == owner]
        for path in paths:
            if path.startswith("mpreg") and path not in self._public and (own.is_test_file or path not in SETUP_NAMES):
                yield PRIVATE_NAME, path
        if found := SOURCE_PATH.search(statement.text):
            yield SOURCE_TREE, found[0]

    def prune(self, verdicts):
        """Leave only the public tests in the files, with imports by public paths. Lines keep their numbers."""
        kept = set().union(*(verdict.reached for verdict in verdicts.values()))
        for module in {it.module for it in kept if it.module.is_prunable and not it.module.is_setup}:
            file = self.root / module.path
            lines = file.read_text().split("\n")
            for node in {it.node for it in module.statements} - {it.node for it in kept if it.module is module}:
                replace(lines, node, "")
            for node in {it.node for it in module.statements if it in kept and it.imported}:
                wanted = {it.name for it in module.statements if it.node is node and it in kept}
                self._rewrite(lines, node, wanted)
            for node in (node for it in module.statements if it in kept for node in it.nodes):
                if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("mpreg"):
                    self._rewrite(lines, node, {name for name, _ in imports_of(node)})
            file.write_text("\n".join(lines))

    def _rewrite(self, lines, node, wanted):
        """An import that needs no change keeps its text, for a test may compare its file with a page."""
        if any(name not in wanted or self._public.get(path, path) != path for name, path in imports_of(node)):
            replace(lines, node, self._import(node, wanted))

    def _import(self, node, wanted):
        lines = []
        for alias, (name, path) in zip(node.names, imports_of(node), strict=True):
            if name in wanted and isinstance(node, ast.Import):
                lines.append(f"import {ast.unparse(alias)}")
            elif name in wanted:
                module = self._public.get(path, path).removesuffix(alias.name)
                lines.append(f"from {module[:-1] if module.strip('.') else module[1:]} import {ast.unparse(alias)}")
        return "; ".join(lines)


def attribute_of(node):
    """The owner and the name of the attribute that a node reads or patches. The owner is empty unless it is a name."""
    if isinstance(node, ast.Attribute):
        return getattr(node.value, "id", ""), node.attr
    if isinstance(node, ast.Call) and len(node.args) > 1 and isinstance(node.args[1], ast.Constant):
        function = getattr(node.func, "attr", getattr(node.func, "id", ""))
        if function in ("getattr", "setattr"):
            return getattr(node.args[0], "id", ""), str(node.args[1].value)
    return "", ""


def replace(lines, node, text):
    first = min([node.lineno, *(it.lineno for it in getattr(node, "decorator_list", ()))])
    lines[first - 1 : node.end_lineno] = [" " * node.col_offset + text] + [""] * (node.end_lineno - first)
