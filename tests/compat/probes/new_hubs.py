"""Makes an installation of a release start its nodes with another installation.

A `.pth` file calls `redirect` as each Python process starts. A process that would run a node becomes the other
interpreter, with the same process id. That one runs this file, which logs the code that it has and then runs the node.
"""

import os
import sys

NODES = (["-m", "mpreg_cli", "run"], ["-m", "mpreg.production.start_node"], ["serving_node.py"])
"""How the tests of the releases start a node, after the interpreter."""


def redirect(python):
    words = sys.orig_argv[1:]
    if words and words[0].rpartition("/")[2] == "mpreg":
        words = ["-m", "mpreg_cli", *words[1:]]
    if words and any([words[0].rpartition("/")[2], *words[1 : len(node)]] == node for node in NODES):
        os.execv(python, [python, "-P", __file__, *words])


def run_node(words):
    import json
    import runpy
    from pathlib import Path

    import mpreg_node

    if log := os.environ.get("NEW_HUBS_LOG"):
        with Path(log).open("a") as file:
            print(json.dumps([os.environ.get("PYTEST_CURRENT_TEST", ""), mpreg_node.__file__]), file=file)
    if words[0] == "-m":
        sys.path.insert(0, "")
        sys.argv = words[1:]
        runpy.run_module(words[1], run_name="__main__", alter_sys=True)
    else:
        sys.argv = words
        runpy.run_path(words[0], run_name="__main__")


if __name__ == "__main__":
    run_node(sys.argv[1:])
