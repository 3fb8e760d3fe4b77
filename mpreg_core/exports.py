"""Lazy exports of a package, as in SPEC 1 of Scientific Python ("Lazy Loading of Submodules").

The package's stub, `__init__.pyi`, lists the names: type checkers read it, and so does this module.
"""

import re
from collections.abc import Callable
from importlib import import_module
from pkgutil import get_data
from typing import Any


def lazy_exports(namespace: dict[str, Any]) -> tuple[dict[str, str], Callable[[str], object], Callable[[], list[str]]]:
    """Return the module of each exported name, `__getattr__` and `__dir__` for the package with these `globals()`."""
    package = namespace["__name__"]
    stub = get_data(package, "__init__.pyi")  # the package may be in a zip file
    assert stub is not None
    home = {name: module for module, name in re.findall(r"^from (\S+) import \w+ as (\w+)$", stub.decode(), re.M)}

    def load(name: str) -> object:
        if name in home:
            namespace[name] = getattr(import_module(home[name]), name)
            return namespace[name]
        if name == "__all__":
            return [*home]
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return home, load, lambda: [*namespace, *home]
