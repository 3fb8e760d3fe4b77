"""Describe public Python names. Input: module -> names, `*` for its exports. Output: module -> name -> description."""

import dis
import importlib
import inspect
import itertools
import json
import re
import sys
import typing
import warnings
from pathlib import Path

PROTOCOLS = {"__aenter__", "__aiter__", "__call__", "__contains__", "__enter__", "__getitem__", "__iter__", "__len__"}


def default_of(parameter):
    """None if there is no default, and `...` if it cannot be compared as text."""
    value = parameter.default
    if value is parameter.empty:
        return None
    return repr(value) if isinstance(value, bool | int | float | str | bytes | None) or value == () else "..."


def signature_of(function):
    try:
        parameters = inspect.signature(function).parameters.values()
    except TypeError, ValueError:
        return None
    return {
        "async": inspect.iscoroutinefunction(function),
        "parameters": [[each.name, each.kind.name, default_of(each)] for each in parameters],
    }


def attributes_of(cls):
    """The names of a class, its annotated fields, and the attributes that its constructors set."""
    names = set(dir(cls))
    for base in cls.__mro__:
        names.update(inspect.get_annotations(base))
        constructor = inspect.unwrap(vars(base).get("__init__", len))
        if base.__module__.startswith("mpreg") and constructor.__module__ == base.__module__:
            for load, store in itertools.pairwise(dis.get_instructions(constructor)):
                if store.opname == "STORE_ATTR" and "self" in str(load.argval):
                    names.add(store.argval)
    return {name for name in names if name in PROTOCOLS or not name.startswith("_")}


def describe(thing):
    if typing.get_origin(thing) is typing.Literal:
        return {"values": [str(value) for value in typing.get_args(thing)]}
    if inspect.isclass(thing):
        members = {name: getattr(thing, name, None) for name in attributes_of(thing)}
        return {
            "signature": None if getattr(thing, "_is_protocol", False) else signature_of(thing),
            "members": {name: signature_of(it) if inspect.isroutine(it) else None for name, it in members.items()},
            "bases": [base.__name__ for base in thing.__mro__[1:]] if issubclass(thing, BaseException) else [],
        }
    return {"signature": signature_of(thing)} if inspect.isroutine(thing) else {}


def exports_of(module):
    """`__all__` or else what the module defines, and what it or its stub re-exports with `import x as x`."""
    defined = [name for name, it in vars(module).items() if getattr(it, "__module__", None) == module.__name__]
    source = Path(getattr(module, "__file__", None) or "none")
    text = "".join(file.read_text() for file in (source, source.with_suffix(".pyi")) if file.exists())
    return {*getattr(module, "__all__", defined), *re.findall(r"\b(\w+) as \1\b", text)}


def names_of(path, wanted):
    try:
        module = importlib.import_module(path)
    except ImportError:
        return None
    found = {}
    for name in {*wanted, *(exports_of(module) if "*" in wanted else ())}:
        with warnings.catch_warnings(record=True, action="always") as said:  # a name that warns is on its way out
            is_public = not name.startswith("_") and hasattr(module, name)
        if is_public and not said:
            found[name] = describe(getattr(module, name))
    return found


json.dump({path: names_of(path, wanted) for path, wanted in json.load(sys.stdin).items()}, sys.stdout)
