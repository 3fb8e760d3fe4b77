"""Find the paths of public objects. Input: as for `python_names.py`. Output: any path -> the object's public path.

So `mpreg_core.errors.HandlerError` leads to `mpreg_core.HandlerError`. A public module leads to itself.
"""

import importlib
import inspect
import json
import runpy
import sys
import warnings
from pathlib import Path

exports_of = runpy.run_path(str(Path(__file__).with_name("python_names.py")))["exports_of"]

warnings.simplefilter("ignore", DeprecationWarning)
paths, public = {}, {}
for path, wanted in json.load(sys.stdin).items():
    try:
        module = importlib.import_module(path)
    except ImportError:  # pages make up some modules
        continue
    paths[path] = path
    for name in {*wanted, *(exports_of(module) if "*" in wanted else ())}:
        if not name.startswith("_") and hasattr(module, name):
            paths[f"{path}.{name}"] = f"{path}.{name}"
            if inspect.ismodule(inner := getattr(module, name)):
                paths |= {f"{path}.{name}.{it}": f"{path}.{name}.{it}" for it in vars(inner) if not it.startswith("_")}
            public.setdefault((name, id(inner)), []).append(f"{path}.{name}")
for path, module in [*sys.modules.items()]:
    if path.startswith("mpreg"):
        for name, thing in vars(module).items():
            if (name, id(thing)) in public:
                of_package = [it for it in public[name, id(thing)] if it.split(".")[0] == path.split(".")[0]]
                paths.setdefault(f"{path}.{name}", (of_package or public[name, id(thing)])[0])
json.dump(paths, sys.stdout)
