"""The imports of a machine's code: of its own module, and of every module of its package that it reaches."""

import ast
import sys
from collections.abc import Iterator
from importlib.util import resolve_name
from pathlib import Path
from typing import NamedTuple

FORBIDDEN = {
    "time", "datetime", "socket", "ssl", "select", "selectors", "threading", "multiprocessing", "concurrent",
    "asyncio", "anyio", "trio", "logging", "secrets", "uuid", "os", "subprocess", "shutil", "tempfile", "pathlib", "io",
    "http", "urllib", "httpx", "httpx2", "httpcore", "requests", "aiohttp", "grpc", "grpclib", "websockets", "nats",
}  # fmt: skip
"""Modules that a machine may not import; of `random`, only the class `Random`, and of `urllib` only `parse`."""


class Import(NamedTuple):
    """One imported name, in full, and where."""

    path: Path
    line: int
    name: str


def impure_import(module: str) -> Import | None:
    """The first import with which a machine's module, or one that it uses, reaches outside.

    Other modules of the same package may do as they like: a plugin may bring a service beside its strategy.
    """
    package = module.partition(".")[0]
    waiting, seen = [module], set[str]()
    while waiting:
        name = waiting.pop()
        path = getattr(sys.modules.get(name), "__file__", None)
        if name in seen or path is None:
            continue
        seen.add(name)
        for found in _imports(Path(path), name):
            root = found.name.partition(".")[0]
            if (root in FORBIDDEN and not f"{found.name}.".startswith("urllib.parse.")) or (
                root == "random" and found.name != "random.Random"
            ):
                return found
            if found.name.startswith(f"{package}."):
                waiting += [found.name, found.name.rpartition(".")[0]]  # a module, or a name in one
    return None


def _imports(path: Path, module: str) -> Iterator[Import]:
    """The imports of a file; those for type checkers alone are left out, as they never run."""
    package = module if path.name == "__init__.py" else module.rpartition(".")[0]
    tree = ast.parse(path.read_text(encoding="utf-8"))
    blocks = (node for node in ast.walk(tree) if isinstance(node, ast.If) and "TYPE_CHECKING" in ast.unparse(node.test))
    unused = {id(node) for block in blocks for statement in block.body for node in ast.walk(statement)}
    for node in ast.walk(tree):
        if id(node) in unused:
            continue
        if isinstance(node, ast.Import):
            yield from (Import(path, node.lineno, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            home = resolve_name("." * node.level + (node.module or ""), package)
            yield from (Import(path, node.lineno, f"{home}.{alias.name}") for alias in node.names)
