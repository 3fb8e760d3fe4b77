"""No key is accepted and does nothing: some code reads each one, wherever that code is."""

import pkgutil
import re
from importlib import import_module
from inspect import CO_OPTIMIZED
from types import CodeType

from msgspec.structs import fields

from mpreg_node.access.grants import VERBS
from mpreg_node.config.model import NodeConfig, Section
from mpreg_node.plugins.resolve import HANDED_ON


def keys(section, path=""):
    """Each key of the model that is no section itself."""
    for field in fields(section):
        kinds = re.findall(r"\w+Section", str(field.type))
        inner = [getattr(import_module("mpreg_node.config.model"), kind) for kind in kinds]
        if inner:
            yield from keys(inner[0], f"{path}{field.name}.")
        elif issubclass(section, Section) and path:
            yield path + field.name


def names_read(code):
    """The attributes and globals that the functions of a module or a class use."""
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from names_read(inner)
            yield from inner.co_names if inner.co_flags & CO_OPTIMIZED else ()


def test_some_function_reads_each_key():
    read = {*VERBS}
    for package in map(import_module, ("mpreg_node", "mpreg_cli", "mpreg_recorder")):
        for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            read.update(names_read(found.module_finder.find_spec(found.name).loader.get_code(found.name)))
    own = set(keys(NodeConfig)) - {f"{section}.{key}" for section, key, _, _ in HANDED_ON}
    assert len(own) > 50
    assert {key for key in own if key.rpartition(".")[2] not in read} == set()
