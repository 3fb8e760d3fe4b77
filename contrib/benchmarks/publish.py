"""Runs the benchmarks, and writes their tables into docs/BENCHMARKS.md and README.md.

    python contrib/benchmarks/publish.py --trace TRACE.csv --trace TRACE.jsonl    # all, about 45 minutes
    python contrib/benchmarks/publish.py requests locks                           # only these

`published/tables.toml` has the commands. A table whose peer is missing, or whose run fails, keeps its figures, and the
exit code is then 1. It needs an idle Linux machine, root for the tables with regions, and these peers:

    apt-get install dnsperf etcd-server haproxy iproute2 nats-server nginx-light serf wrk
    micromamba install -c conda-forge consul rabbitmq-server traefik
    pip install aio-pika grpcio nats-py
    pip install sglang-router vllm-router    # in another environment; name them in $SGLANG_ROUTER and $VLLM_ROUTER
"""

import argparse
import os
import platform
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path
from tempfile import NamedTemporaryFile

sys.path.insert(0, str(Path(__file__).parent))

import msgspec
from published.model import Plan, Result, Table
from published.pages import filled
from published.recording import VARIABLE, recorded

FOLDER = Path(__file__).resolve().parent
PLAN, RESULTS = FOLDER / "published/tables.toml", FOLDER / "published/figures.json"
PAGES = (FOLDER.parents[1] / "docs/BENCHMARKS.md", FOLDER.parents[1] / "README.md")
CSV, JSONL = "TRACE.csv", "TRACE.jsonl"
"""The words of a command that stand for a trace."""


class NotMeasuredError(Exception):
    """A table has no complete result."""


def version_of(name: str, plan: Plan) -> str:
    """Return the version of a program or a Python distribution. Raises `NotMeasuredError`."""
    try:
        if name not in plan.versions:
            return metadata.version(name)
        output = subprocess.check_output(shlex.split(plan.versions[name]), text=True)
        return str(re.findall(r"\d+(?:\.\d+)+", output)[0])
    except (OSError, subprocess.CalledProcessError, metadata.PackageNotFoundError, IndexError) as error:
        raise NotMeasuredError(f"expected the version of {name}, got: {error}. --help says how to install it") from None


def machine() -> str:
    """Describe this installation."""
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return f"mpreg {metadata.version('mpreg')} and {python}, on {platform.system()} with {os.cpu_count()} cores"


def measure(table: Table, plan: Plan, traces: Mapping[str, str]) -> Result:
    """Run the commands of a table. Raises `NotMeasuredError` unless each cell has all its runs."""
    versions = {name: version_of(name, plan) for name in re.findall(r"{(.+?)}", " ".join(table.columns.values()))}
    with NamedTemporaryFile() as file:
        for command in table.commands:
            script, *words = shlex.split(command)
            if missing := {CSV, JSONL}.intersection(words) - traces.keys():
                raise NotMeasuredError(f"expected a {missing.pop()}, got none: name it with --trace")
            arguments = [sys.executable, str(FOLDER / script), *(traces.get(it, it) for it in words)]
            if code := subprocess.call(arguments, env=os.environ | {VARIABLE: file.name}):
                raise NotMeasuredError(f"`{command}` has ended with {code}: see its output")
        found = recorded(Path(file.name))
    figures = {row: {system: found.get(row, {}).get(system, []) for system in table.columns} for row in table.rows}
    for row, cells in figures.items():
        for system, values in cells.items():
            if len(values) != table.runs and system not in table.empty.get(row, ()):
                got = len(values)
                raise NotMeasuredError(f"expected {table.runs} runs of {row!r} for {system}, got {got}: see the output")
    return Result(machine(), versions, figures)


def read() -> tuple[Plan, dict[str, Result]]:
    """Return the plan, and the last result of each of its tables."""
    plan = msgspec.toml.decode(PLAN.read_bytes(), type=Plan)
    results = msgspec.json.decode(RESULTS.read_bytes(), type=dict[str, Result])
    return plan, {name: results[name] for name in plan.tables if name in results}


def write(plan: Plan, results: dict[str, Result]) -> None:
    """Store the results in the order of the plan, and fill the pages."""
    results = {name: results[name] for name in plan.tables if name in results}
    RESULTS.write_bytes(msgspec.json.format(msgspec.json.encode(results), indent=1) + b"\n")
    for page in PAGES:
        page.write_text(filled(page.read_text(encoding="utf-8"), plan, results), encoding="utf-8")


def main() -> None:
    """Measure the tables, and write each as soon as it is complete."""
    plan, results = read()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tables", nargs="*", metavar="TABLE", help=", ".join(plan.tables))
    parser.add_argument(
        "--trace",
        action="append",
        default=[],
        help="AzureLLMInferenceTrace_conv.csv of Azure/AzurePublicDataset, or conversation_trace.jsonl of "
        "kvcache-ai/Mooncake; repeat it for both",
    )
    parser.add_argument("--no-run", action="store_true", help="only write the last results, as after a new heading")
    options = parser.parse_args()
    if unknown := [name for name in options.tables if name not in plan.tables]:
        parser.error(f"expected tables among {', '.join(plan.tables)}, got {', '.join(unknown)}")
    if options.no_run:
        write(plan, results)
        return
    traces = {JSONL if it.endswith(".jsonl") else CSV: it for it in options.trace}
    problems = []
    for name in options.tables or plan.tables:
        print(f"\n== {name}", flush=True)
        try:
            results[name] = measure(plan.tables[name], plan, traces)
        except NotMeasuredError as error:
            problems.append(f"table {name} keeps its figures: {error}")
        else:
            write(plan, results)
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    main()
