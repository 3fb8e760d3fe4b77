"""`mpreg simulate`: runs a federation in the simulator under faults, or replays a trace in it."""

import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, NamedTuple

import typer

from mpreg_cli.program.exits import DONE, NO, REFUSED, USAGE, fail, say
from mpreg_cli.program.options import OutputOption, wants_json
from mpreg_cli.program.text import clean, to_json
from mpreg_testkit.commands.simulate_output import progress, write_report

if TYPE_CHECKING:
    from mpreg_testkit.sim.faults import Schedule
    from mpreg_testkit.sim.latency import LatencyMatrix
    from mpreg_testkit.sim.scenario import Outcome, Plan

SHRINK_RUNS_MAX = 40


def command(
    shape: Annotated[
        list[str] | None,
        typer.Option(
            metavar="AxBxC[xD]",
            help="Global hubs, regions, local hubs in each region, nodes under each. Repeat it to run two sizes. "
            "With --latency, each site is one region.  [default: 1x2x2]",
            show_default=False,
        ),
    ] = None,
    config: Annotated[
        str | None,
        typer.Option("--config", metavar="FILE", help="Use the settings of this file.", show_default=False),
    ] = None,
    plugins: Annotated[list[str] | None, typer.Option(metavar="SPEC", help="Like `mpreg run --plugins`.")] = None,
    compare: Annotated[
        list[str] | None, typer.Option(metavar="SPEC", help="Run it again with these strategies, and compare.")
    ] = None,
    seed: Annotated[
        int | None,
        typer.Option(metavar="N", min=0, help="The same seed gives the same run.  [default: 1]", show_default=False),
    ] = None,
    duration: Annotated[
        float | None,
        typer.Option(
            metavar="S",
            min=1,
            max=86_400,
            help="Simulated seconds of workload. With --trace, replay only its first seconds.  [default: 60.0]",
            show_default=False,
        ),
    ] = None,
    faults: Annotated[
        str,
        typer.Option(metavar="SPEC", help="none, default, or KIND[:TARGET][*AMOUNT][@AT[+FOR]], comma-separated."),
    ] = "default",
    latency: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Round trips between regions in ms, as CSV or JSON. Reports stretch.",
            show_default=False,
        ),
    ] = None,
    matrix: Annotated[
        str | None,
        typer.Option(metavar="NAME", help="The matrix to use, if that file has several.", show_default=False),
    ] = None,
    report: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Write report.html and figures.json to this directory.", show_default=False),
    ] = None,
    output: OutputOption = None,
    trace: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Replay these arrivals and costs (CSV or JSON Lines), without faults.",
            show_default=False,
        ),
    ] = None,
    setup: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="The trace's columns, and your instances, as YAML.", show_default=False),
    ] = None,
    load: Annotated[
        str | None,
        typer.Option(
            metavar="SHARE", help="Scale the trace to this share of the capacity, like 85%.", show_default=False
        ),
    ] = None,
) -> None:
    """Simulate a federation under injected faults, and check its invariants. Exit code 1: one was violated.

    With --trace, replay your own traffic against your regions and instances, beside an ideal queue.

    Example: mpreg simulate --shape 1x4x5 --faults region-loss:us-east@10+30
    """
    from mpreg_testkit.sim.faults_file import FaultsFile, is_faults_file, read_faults_file

    if compare:
        with _exits():
            _check_compared(compare)
    sides = [tuple(plugins or ()), *([tuple(compare)] if compare else [])]
    if trace is not None:
        from mpreg_testkit.commands.simulate_trace import TraceCommand

        _refuse({"--shape": shape}, "expected no shape with --trace: describe the regions in the file of --setup")
        _refuse({"--faults": faults not in ("default", "none")}, "expected no faults with --trace: leave out the flag")
        with _exits():
            measured, options = _latency(latency, matrix)
            TraceCommand(
                trace=trace,
                setup=setup,
                load=load,
                duration_s=duration,
                config=config,
                sides=sides,
                seed=1 if seed is None else seed,
                latency=measured,
                latency_options=options,
            ).run(report, as_json=wants_json(output))
        return
    _refuse({"--setup": setup, "--load": load}, "expected a trace, got none: add --trace FILE")
    with _exits():
        in_file = FaultsFile(faults=(faults,))
        if is_faults_file(faults):
            in_file, warnings = read_faults_file(Path(faults))
            for warning in warnings:
                say(f"warning: {clean(str(warning))}")
        seed, duration = in_file.seed if seed is None else seed, duration or in_file.duration
        faults = ",".join(in_file.faults) or "none"
        measured, options = _latency(latency, matrix)
        shapes = shape or list(in_file.shape) or ["1x2x2" if measured is None else f"1x{len(measured.sites)}x1"]
        runs = [
            Wanted(
                _named(each, specs, shapes, sides),
                each,
                specs,
                plan(each, config, specs, seed, duration, faults, measured),
                options,
            )
            for each in shapes
            for specs in sides
        ]
        outcomes = [(run.name, _played(run.name, run.plan, records=report is not None)) for run in runs]
    again = " && ".join(replay(run, config, run.plan.faults) for run in runs)
    _write(outcomes, wants_json(output), report, again, compares=bool(compare))
    for run, (name, outcome) in zip(runs, outcomes, strict=True):
        _explain(name, outcome, run, config)
    raise SystemExit(DONE if all(outcome.held for _, outcome in outcomes) else NO)


def _check_compared(specs: Sequence[str]) -> None:
    """Raise `ConfigError` for wrong specs of `--compare`. A run would report them as those of `--plugins`."""
    from mpreg_node.config.problems import ConfigProblems
    from mpreg_node.plugins.discovery import load_plugins
    from mpreg_node.plugins.resolve import parse_selection

    if problems := parse_selection(specs, load_plugins(), "--compare")[1]:
        raise ConfigProblems(problems)


def _refuse(flags: Mapping[str, object], why: str) -> None:
    for flag, value in flags.items():
        if value:
            fail(f"{flag}: {why}", USAGE)


@contextmanager
def _exits() -> Iterator[None]:
    """End the command with the message and the exit code of an expected error."""
    from mpreg_core import ConfigError, InvalidInputError, PluginError, UnavailableError
    from mpreg_testkit.sim.errors import RunawayError

    try:
        yield
    except InvalidInputError as error:
        fail(_message(error), USAGE)
    except (ConfigError, PluginError) as error:
        fail(_message(error), REFUSED)
    except (RunawayError, UnavailableError) as error:
        fail(_message(error), NO)


def _message(error: Exception) -> str:
    """An error may quote a file, and has a line for each problem."""
    return "\n".join(map(clean, str(error).split("\n")))


class Wanted(NamedTuple):
    """One requested run: its label and its plan.

    `latency_options` are the words of the command that name its matrix.
    """

    name: str
    shape: str
    specs: tuple[str, ...]
    plan: Plan
    latency_options: tuple[str, ...] = ()


def _latency(file: Path | None, name: str | None) -> tuple[LatencyMatrix | None, tuple[str, ...]]:
    """The matrix, and the options that name it. Raises `InvalidInputError`."""
    from mpreg_core import InvalidInputError
    from mpreg_testkit import read_latency

    if file is not None:
        return read_latency(file, name), ("--latency", str(file), *(("--matrix", name) if name else ()))
    if name is not None:
        raise InvalidInputError(f"expected a file that has the matrix {name!r}: add --latency FILE", where="--matrix")
    return None, ()


def _named(shape: str, specs: tuple[str, ...], shapes: Sequence[str], sides: Sequence[object]) -> str:
    words = [shape] if len(shapes) > 1 else []
    if len(sides) > 1:
        words.append(" ".join(specs) or "as configured")
    return ", ".join(words) or "run"


def plan(
    shape: str,
    config: str | None,
    specs: tuple[str, ...],
    seed: int,
    duration_s: float,
    faults: str,
    latency: LatencyMatrix | None = None,
) -> Plan:
    """Build the plan of a run. Raises `InvalidInputError`, `ConfigError` or `PluginError`."""
    from mpreg_core import InvalidInputError
    from mpreg_testkit import Fleet, Plan, installed_parts, parse_faults, parse_shape
    from mpreg_testkit.sim.fleet import check_sites

    try:
        numbers = parse_shape(shape)
        if latency is not None:
            check_sites(numbers, latency)
    except ValueError as error:
        raise InvalidInputError(str(error), where="--shape") from error
    parts = installed_parts(*specs, config=config)
    regions = Fleet.names_of(*numbers, latency=latency)
    return Plan(parts, numbers, seed, duration_s, parse_faults(faults, regions, seed, duration_s), latency)


def _played(name: str, wanted: Plan, *, records: bool) -> Outcome:
    from mpreg_testkit.sim.scenario import Run

    with progress(name) as on_progress:
        return Run(wanted, on_progress, records=records).play()


def _write(
    outcomes: Sequence[tuple[str, Outcome]], as_json: bool, report: Path | None, again: str, *, compares: bool
) -> None:
    from mpreg_testkit.sim.report import figures, page
    from mpreg_testkit.sim.summary import comparison, summary

    found = [figures(name, outcome) for name, outcome in outcomes]
    if as_json:
        print(to_json(found if len(found) > 1 else found[0], indent=2))
    elif compares:
        print("\n\n".join(comparison(outcomes[at : at + 2]) for at in range(0, len(outcomes), 2)))
    else:
        print("\n\n".join(summary(name, outcome) for name, outcome in outcomes))
    if report is not None:
        write_report(report, page(outcomes, again), again, {"runs": found})


def replay(run: Wanted, config: str | None, faults: Schedule) -> str:
    """The one command that gives the same run again."""
    seed, duration_s = run.plan.seed, run.plan.duration_s
    words = ["mpreg", "simulate", "--shape", run.shape, "--seed", str(seed), "--duration", f"{duration_s:g}"]
    words += ["--faults", ",".join(str(fault) for fault in faults) or "none"]
    words += ["--config", config] if config else []
    words += run.latency_options
    for spec in run.specs:
        words += ["--plugins", spec]
    return shlex.join(words)


def _explain(name: str, outcome: Outcome, run: Wanted, config: str | None) -> None:
    """Report the violated invariants, and the minimal faults that reproduce them."""
    from mpreg_testkit.sim.shrink import shrunk

    if outcome.held:
        return
    for check, what in outcome.violations:
        say(f"mpreg: {name}: {check.replace('_', ' ')}: {what}")
    wanted = outcome.plan
    if wanted.faults and outcome.formed_s is not None:
        say(f"mpreg: shrinking the fault schedule, in at most {SHRINK_RUNS_MAX} runs ...")
        fewer = shrunk(wanted, runs_max=SHRINK_RUNS_MAX)
    else:
        fewer = wanted.faults
    say(f"again: {replay(run, config, fewer)}")
