"""`mpreg plugins check`: the conformance kit on a distribution's strategies, or on one of a module."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

import typer

from mpreg_cli.program.exits import DONE, NO, USAGE, fail, say
from mpreg_cli.program.options import OutputOption, json_or_text, wants_json
from mpreg_cli.program.progress_bar import waiting
from mpreg_cli.program.text import to_json

if TYPE_CHECKING:
    from mpreg_testkit.conformance.spec_lookup import Checked

STRATEGY_S, DEEP_STRATEGY_S = 300, 3600
"""Time limits for the checks of one strategy: one that loops is stopped and named."""

MEMORY_BYTES_MAX = 4 << 30


def command(
    target: Annotated[
        str,
        typer.Argument(metavar="TARGET", help="A distribution, plugin, strategy or module:SPEC.", show_default=False),
    ],
    sets: Annotated[
        list[str] | None, typer.Option("--set", metavar="OPTION=VALUE", help="An option of the strategy.")
    ] = None,
    deep: Annotated[bool, typer.Option("--deep", help="Five times the seeds; takes minutes.")] = False,
    output: OutputOption = None,
    thin_link: Annotated[bool, typer.Option("--thin-link", help="Also measure bulk on a long, thin link.")] = False,
) -> None:
    """Run the conformance kit on strategies. Exit code 1: one of them failed.

    Example: mpreg plugins check mpreg-detector-swim
    """
    from mpreg_core import ConfigError, MpregError
    from mpreg_testkit.conformance.kit import options_of
    from mpreg_testkit.conformance.spec_lookup import specs_of

    options = dict(_option(text) for text in sets or ())
    if ":" in target:
        sys.path.insert(0, str(Path.cwd()))  # a file that one is writing, before it is installed
    try:
        specs = specs_of(target)
        for _, spec in specs:
            options_of(spec, options)
    except ConfigError as error:
        fail(str(error), USAGE)
    except MpregError as error:
        fail(str(error), NO)
    reports = [_checked(name, spec, options, deep, thin_link) for name, spec in specs]
    if wants_json(output):
        print(to_json([{name: value for name, value in each.items() if name != "card"} for each in reports], indent=2))
    else:
        print("\n\n".join(report["card"] for report in reports))
    raise SystemExit(DONE if all(report["passed"] for report in reports) else NO)


def _option(text: str) -> tuple[str, Any]:
    name, sign, value = text.partition("=")
    if not sign:
        raise typer.BadParameter(f"expected OPTION=VALUE, got {text!r}", param_hint="--set")
    return name, json_or_text(value)


def _checked(name: str, spec: Checked, options: dict[str, Any], deep: bool, thin_link: bool) -> dict[str, Any]:
    """Check one strategy in a subprocess with a time limit, because it is untrusted code."""
    from mpreg_testkit.conformance.spec_lookup import family_of

    limit_s = DEEP_STRATEGY_S if deep else STRATEGY_S
    say(f"mpreg: checking {family_of(spec)} {spec.name} ...")
    asked = json.dumps({"name": name, "options": options, "deep": deep, "thin_link": thin_link})
    command = [sys.executable, "-m", "mpreg_testkit.commands.check", asked]
    try:
        with waiting(f"checking {spec.name}"):
            done = _run(command, limit_s)
    except subprocess.TimeoutExpired:
        return _aborted_report(
            spec, f"the checks timed out after {limit_s} s: the strategy loops, or does far too much work"
        )
    if done.returncode != 0:
        said = done.stderr.strip().rpartition("\n")[2] or f"the process exited with {done.returncode}"
        return _aborted_report(spec, f"the checks could not be run: {said}")
    found: dict[str, Any] = json.loads(done.stdout)
    return found


def _run(command: Sequence[str], limit_s: float) -> subprocess.CompletedProcess[str]:
    """Run a command. On a signal or a timeout, kill it and its children."""
    ending = [it for it in (signal.SIGTERM, signal.SIGHUP) if signal.getsignal(it) is not signal.SIG_IGN]  # `nohup`
    told = [(number, signal.signal(number, _exit)) for number in ending]
    try:
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True
        ) as process:
            try:
                out, err = process.communicate(timeout=limit_s)
            except BaseException:
                os.killpg(process.pid, signal.SIGKILL)
                raise
        return subprocess.CompletedProcess(command, process.returncode, out, err)
    finally:
        for number, before in told:
            signal.signal(number, before)


def _exit(number: int, frame: object) -> NoReturn:
    """Turn a signal into an exception, so that cleanup code runs."""
    raise SystemExit(128 + number)


def _aborted_report(spec: Checked, why: str) -> dict[str, Any]:
    """The report on a strategy that did not let the checks end."""
    from mpreg_testkit.conformance.report import Finding, Report
    from mpreg_testkit.conformance.spec_lookup import family_of

    report = Report(spec.name, family_of(spec), "")
    report.findings.append(Finding("the checks end", "All checks run to completion.", "failed", why))
    found: Any = report.as_json()
    return {**found, "card": str(report)}


def _play(asked: str) -> None:
    """In the subprocess: run the checks, and print the report as JSON."""
    import resource

    from mpreg_testkit import check_strategy
    from mpreg_testkit.conformance.spec_lookup import spec_named

    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    wanted = json.loads(asked)
    report = check_strategy(spec_named(wanted["name"]), **wanted)
    found: Any = report.as_json()
    print(json.dumps({**found, "card": str(report)}))


if __name__ == "__main__":
    _play(sys.argv[1])
