"""Import every module of some packages. Input: their names. Output: module -> its file, or why it does not import."""

import importlib
import json
import pkgutil
import sys

found = {}
for name in json.load(sys.stdin):
    package = importlib.import_module(name)
    for module in pkgutil.walk_packages(package.__path__, f"{name}."):
        try:
            found[module.name] = importlib.import_module(module.name).__file__
        except ImportError as error:
            found[module.name] = str(error)
json.dump(found, sys.stdout)
