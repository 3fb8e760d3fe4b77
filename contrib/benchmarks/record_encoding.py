"""The CPU time of encoding records, in turn with other installations of mpreg.

    python contrib/benchmarks/record_encoding.py [PYTHON ...]

Each argument is the interpreter of another installation, which needs pydantic. A figure is the least of all rounds.
"""

import argparse
import json
import subprocess
import sys
import time
import timeit
from dataclasses import make_dataclass
from functools import partial
from importlib.metadata import version
from typing import Any

import msgspec
import pydantic

from mpreg_client.wire.payload import encode_payload

RECORDS = 1_000


def payloads() -> dict[str, Any]:
    """Return each payload by its name."""
    found: dict[str, Any] = {}
    for name, kind in (("typed", dict[str, int]), ("with Any", dict[str, Any])):
        fields: list[Any] = [("id", int), ("item", str), ("price", float), ("data", kind)]
        required: dict[str, Any] = {key: (it, ...) for key, it in fields}
        classes = {
            "dataclass": make_dataclass("Row", fields),
            "dataclass, __post_init__": make_dataclass("Row", fields, namespace={"__post_init__": lambda self: None}),
            "Struct": msgspec.defstruct("Row", fields),
            "pydantic": pydantic.create_model("Row", **required),
            "pydantic, one unset": pydantic.create_model("Row", **required, note=(str | None, None)),
        }
        for style, cls in classes.items():
            rows = [cls(id=it, item="tea", price=2.5, data={"a": 1, "b": 2}) for it in range(RECORDS)]
            found |= {f"list of {style}, {name}": rows, f"one {style}, {name}": rows[0]}
    return found


def measure() -> dict[str, float]:
    """Return the microseconds that this installation takes for one record."""
    found = {}
    for name, payload in payloads().items():
        timer = timeit.Timer(partial(encode_payload, payload), timer=time.process_time)
        found[name] = min(timer.repeat(7, 1 if isinstance(payload, list) else RECORDS)) / RECORDS * 1e6
    return found


def main(runs: int, *pythons: str) -> None:
    """Print a column for each interpreter."""
    rounds = [[json.loads(subprocess.check_output([it, __file__, "--one"])) for it in pythons] for _ in range(runs)]
    print(f"{'microseconds a record':44}", *(f"{release:>7}" for release, _ in rounds[0]))
    for name in sorted(rounds[0][0][1]):
        print(f"{name:44}", *(f"{min(it[name] for _, it in runs):7.2f}" for runs in zip(*rounds, strict=True)))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("pythons", nargs="*", metavar="PYTHON")
    parser.add_argument("--runs", type=int, default=5, help="rounds of all interpreters (default: 5)")
    parser.add_argument("--one", action="store_true", help=argparse.SUPPRESS)
    if (arguments := parser.parse_args()).one:
        print(json.dumps([version("mpreg-client"), measure()]))
    else:
        main(arguments.runs, *arguments.pythons, sys.executable)
