"""Allowlist of the classes and functions that a recording may name. A recording is untrusted input.

A pickle can name any function of Python and call it. So a recording may only name classes and functions of the modules
that a node consists of. Such a module does no I/O: it has no process, socket or file. A recording may call even fewer
of them: those that make a value, and do nothing else (`may_make`).
"""

import array
import builtins
import collections
import itertools
import logging
import operator
import random
import sys
import types
import typing
from collections.abc import Callable, Sequence
from enum import Enum
from functools import cache, partial, reduce
from importlib import import_module
from importlib.metadata import entry_points
from typing import Any

import msgspec

from mpreg_core import MpregError, errors

IO_MODULES = frozenset(
    (
        "_io", "_posixsubprocess", "_socket", "_thread", "anyio", "asyncio", "code", "concurrent", "ctypes",
        "gc", "http", "importlib", "inspect", "io", "marshal", "mmap", "multiprocessing", "os", "pathlib", "pickle",
        "posix", "pty", "runpy", "shutil", "signal", "socket", "sqlite3", "subprocess", "sys", "tempfile", "threading",
        "trio", "typer", "urllib", "uvloop", "webbrowser",
    )
)  # fmt: skip
"""A module that imports one of these, or a name from it, is no part of a node."""


TOOLS = ("mpreg_cli", "mpreg_recorder", "mpreg_testkit")
"""Packages that handle nodes, and are no part of one."""

trusted: set[str] = set()
"""Modules that the caller of `mpreg replay` allows by `--trust`. Nothing in them is restricted."""


class NotAllowedError(MpregError):
    """A recording names or calls something that is no part of a node."""


def method(part: Any, name: str) -> Any:
    """Restricted `getattr`, by which `pickle` names a method."""
    found = None if name.startswith("__") and name not in OF_VALUES else getattr(part, name)
    if not isinstance(found, METHODS):
        raise NotAllowedError(f"the recording asks for {name!r} of {type(part).__name__}, which is no method")
    return found


def attributes(*names: str) -> Any:
    """Restricted `operator.attrgetter`."""
    if any(each.startswith("__") for name in names for each in name.split(".")):
        raise NotAllowedError(f"the recording reads the attributes {names!r:.100}")
    return operator.attrgetter(*names)


def union(_: object, kinds: Sequence[Any]) -> Any:
    """Restricted `functools.reduce`: builds a type such as `int | None`."""
    return reduce(operator.or_, kinds)


def struct(kind: type[msgspec.Struct], fields: dict[str, Any]) -> Any:
    """Build a msgspec struct from its named fields."""
    if not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
        raise NotAllowedError(f"the recording has {kind!r} in the place of a struct")
    return kind(**fields)


def error(kind: type[MpregError], args: tuple[object, ...]) -> MpregError:
    """Restricted `errors._restored`, by which `pickle` builds an error."""
    if not (isinstance(kind, type) and issubclass(kind, MpregError)):
        raise NotAllowedError(f"the recording has {kind!r} in the place of an error")
    return kind.__new__(kind, *args)


OF_VALUES = ("__contains__", "__getitem__", "__len__")

METHODS = (types.MethodType, types.BuiltinMethodType, types.MethodDescriptorType, types.FunctionType)

FOREIGN = {("rustworkx", "PyDiGraph")}
"""Classes of other libraries that our strategies hold."""

PLAIN = (
    bool, bytearray, bytes, complex, dict, enumerate, filter, float, frozenset, int, list, map, object, range,
    reversed, set, slice, str, tuple, zip,
)  # fmt: skip

STANDARD: dict[tuple[str, str], Any] = {
    ("_functools", "reduce"): union,
    ("_operator", "getitem"): operator.getitem,
    ("_operator", "or_"): operator.or_,
    ("array", "_array_reconstructor"): array._array_reconstructor,  # type: ignore[attr-defined]
    ("array", "array"): array.array,
    ("builtins", "getattr"): method,
    ("builtins", "iter"): iter,
    ("collections", "Counter"): collections.Counter,
    ("collections", "OrderedDict"): collections.OrderedDict,
    ("collections", "defaultdict"): collections.defaultdict,
    ("collections", "deque"): collections.deque,
    ("functools", "partial"): partial,
    ("itertools", "count"): itertools.count,
    ("logging", "getLogger"): logging.getLogger,
    ("mpreg_core.errors", "_restored"): error,
    ("msgspec", "Struct"): msgspec.Struct,
    ("msgspec._utils", "rebuild"): struct,
    ("msgspec.json", "Decoder"): msgspec.json.Decoder,
    ("msgspec.json", "Encoder"): msgspec.json.Encoder,
    ("msgspec.msgpack", "Decoder"): msgspec.msgpack.Decoder,
    ("msgspec.msgpack", "Encoder"): msgspec.msgpack.Encoder,
    ("operator", "attrgetter"): attributes,
    ("operator", "itemgetter"): operator.itemgetter,
    ("random", "Random"): random.Random,
    ("types", "GenericAlias"): types.GenericAlias,
    ("types", "SimpleNamespace"): types.SimpleNamespace,
    ("typing", "Union"): typing.Union,
}
"""Allowed names of the standard library, of msgspec and of mpreg's errors, each with what it resolves to."""

STANDARD |= {
    (module.__name__, kind.__name__): kind
    for module in (builtins, errors)
    for kind in vars(module).values()
    if isinstance(kind, type) and (issubclass(kind, Exception) or kind in PLAIN)
}

MAKERS: dict[int, Any] = {id(each): each for each in (*STANDARD.values(), dict.keys, dict.values)}
"""Callables that a recording may call, by `id`, because some are not hashable."""


def maker(function: Callable[..., Any]) -> Callable[..., Any]:
    """Decorator: allow a recording to call this function of the recorder."""
    MAKERS[id(function)] = function
    STANDARD[function.__module__, function.__name__] = function
    return function


def may_make(called: Any) -> bool:
    """True if a recording may call this while it is read."""
    if isinstance(called, type) and issubclass(called, msgspec.Struct | Enum | BaseException):
        return True
    return id(called) in MAKERS


def find(module: str, name: str) -> Any:
    """Resolve a name in a recording. Raises `NotAllowedError`."""
    found: Any
    if (module, name) in STANDARD:
        return STANDARD[module, name]
    if is_trusted(module) or (module, name) in FOREIGN:
        found = reduce(getattr, name.split("."), import_module(module))
        MAKERS[id(found)] = found
        return found
    found = part_module(module, name)
    for each in name.split("."):
        found = vars(found).get(each) if isinstance(found, type | types.ModuleType) else None
    found = getattr(found, "__func__", found)
    if getattr(found, "__module__", "") != module or getattr(found, "__qualname__", "") != name:
        raise NotAllowedError(f"the recording names {module}.{name}, which is no class or function of that module")
    return found


def is_trusted(module: str) -> bool:
    """True if `--trust` names this module or a package above it."""
    return any(f"{module}.".startswith(f"{each}.") for each in trusted)


def part_module(name: str, code: str = "") -> types.ModuleType:
    """Import a module if it is part of a node. Raises `NotAllowedError`, which names `code`."""
    top = name.partition(".")[0]
    if is_trusted(name):
        return import_module(name)
    if top in TOOLS or name.endswith("__main__") or not (top.startswith("mpreg_") or top in _of_plugins()):
        raise _refused(name, code, "belongs to no installed plugin")
    if by := io_import(name):
        raise _refused(name, code, f"can reach outside by {by}")
    return import_module(name)


@cache
def io_import(module: str) -> str:
    """Return the first import by which a module can do I/O, or an empty string."""
    for name, value in vars(import_module(module)).items():
        where = value.__name__ if isinstance(value, types.ModuleType) else getattr(value, "__module__", None)
        is_harmless = name.startswith("__") or value is sys.intern
        if not is_harmless and type(where) is str and where.partition(".")[0] in IO_MODULES:
            return f"{where}: {name}"
    return ""


def _refused(module: str, name: str, why: str) -> NotAllowedError:
    what = f"the recording names {name} of the module {module}"
    return NotAllowedError(f"{what}, which {why}; if you trust the module, add --trust {module}")


@cache
def _of_plugins() -> frozenset[str]:
    return frozenset(each.module.partition(".")[0] for each in entry_points(group="mpreg.v1"))
