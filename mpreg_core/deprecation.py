"""Deprecated import paths: they keep working, with a `DeprecationWarning` that names the new path.

Each distribution has one table, `ALIASES` in its module `aliases`, and registers it in the entry point group
`mpreg.aliases`. The table belongs to the distribution that has the new name. So the core finds the node's names through
the node's entry point, and never imports upward. A key is a module, `old.module`, or a name in one, `old.module:Name`.
Its value has the same form. The tables load when an import would otherwise fail.
"""

import sys
import warnings
from collections.abc import Sequence
from functools import cache, partial
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Any

GROUP = "mpreg.aliases"


@cache
def aliases() -> dict[str, str]:
    """Return the tables of all installed distributions as one: old path -> new path."""
    from importlib.metadata import entry_points  # slow to import, and most programs never get here

    return {old: new for entry in entry_points(group=GROUP) for old, new in entry.load().items()}


def names_in(module: str) -> list[str]:
    """Return the deprecated names of a module."""
    return [old.partition(":")[2] for old in aliases() if old.startswith(f"{module}:")]


def resolve(module: str, name: str) -> object:
    """Return the object behind a deprecated name, and warn. Call it from a module's `__getattr__`."""
    new = aliases().get(f"{module}:{name}")
    if new is not None:
        _warn(f"{module}.{name}", new)
        new_module, _, new_name = new.partition(":")
        return getattr(import_module(new_module), new_name)
    if _is_old_module(f"{module}.{name}"):
        return import_module(f"{module}.{name}")
    if module in aliases():
        return getattr(import_module(aliases()[module]), name)
    if (module, name) == ("mpreg_core", "Node"):  # `from ... import` would discard the text of an AttributeError
        raise ImportError("mpreg_core.Node is now mpreg_node.Node; install the distribution mpreg-node, or mpreg")
    raise AttributeError(f"module {module!r} has no attribute {name!r}")


def find_source(module: str, path: Sequence[str] | None) -> ModuleSpec | None:
    """Find a module that has code. A `git pull` leaves folders with only bytecode, which would import as empty."""
    spec = PathFinder.find_spec(module, path)
    return spec if spec is not None and spec.origin is not None else None


def forward(module: ModuleType) -> None:
    """Make an empty module, which has a deprecated name, give the names of its successors."""
    old = module.__name__
    if old in aliases():
        _warn(old, aliases()[old])
        if old.endswith(".plugin"):  # an installed entry point may name it, and pluggy does not call `__getattr__`
            new = vars(import_module(aliases()[old]))
            vars(module).update({name: hook for name, hook in new.items() if name.startswith("mpreg_")})
    vars(module).setdefault("__file__", __file__)
    vars(module).update(__path__=[], __getattr__=partial(_attribute, old), __dir__=partial(_exports, old))


def renamed(new: str) -> Any:
    """Return a deprecated alias of an attribute or method, for a class body: `old = renamed("new")`."""
    return _Renamed(new)


class _Renamed:
    def __init__(self, new: str) -> None:
        self._new = new

    def __set_name__(self, owner: type, name: str) -> None:
        self._message = f"{owner.__name__}.{name} is deprecated; use {self._new}"

    def __get__(self, instance: object, owner: type | None = None) -> object:
        if instance is None:
            return self
        warnings.warn(self._message, DeprecationWarning, stacklevel=2)
        return getattr(instance, self._new)

    def __set__(self, instance: object, value: object) -> None:
        warnings.warn(self._message, DeprecationWarning, stacklevel=2)
        setattr(instance, self._new, value)


def _attribute(module: str, name: str) -> object:
    if name == "__all__":
        return _exports(module)
    if name.startswith("__") and name != "__version__":
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    return resolve(module, name)


def _exports(module: str) -> list[str]:
    names = names_in(module)
    if module in aliases():
        new = import_module(aliases()[module])
        names += getattr(new, "__all__", None) or [name for name in vars(new) if not name.startswith("_")]
    return names


def _is_old_module(name: str) -> bool:
    return name in aliases() or any(old.startswith((f"{name}.", f"{name}:")) for old in aliases())


def _warn(old: str, new: str) -> None:
    """Attribute the warning to the first caller outside the modules that forward."""
    frame, level = sys._getframe(), 1
    while frame.f_back is not None:
        if frame.f_globals.get("__name__") in (__name__, "mpreg_core.exports", "importlib", old):
            level += 1
        elif "importlib._bootstrap" not in frame.f_code.co_filename:  # `warn` skips those frames itself
            break
        frame = frame.f_back
    warnings.warn(f"{old} is deprecated; use {new.replace(':', '.')}", DeprecationWarning, stacklevel=level)


class _Importer:
    """Imports the deprecated modules, for which the import path has nothing."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if not name.startswith("mpreg"):
            return None
        if found := find_source(name, path):
            return found
        return ModuleSpec(name, self) if _is_old_module(name) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        forward(module)


sys.meta_path.insert(sys.meta_path.index(PathFinder) if PathFinder in sys.meta_path else -1, _Importer())
