"""`mpreg simulate --trace`: replays a trace with each choice of strategies, and prints it beside the ideal queue."""

import re
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec import structs

from mpreg_cli.program.exits import fail, say
from mpreg_cli.program.text import clean, facts, table, to_json
from mpreg_core import InvalidInputError
from mpreg_node.plugins.discovery import load_plugins
from mpreg_node.plugins.resolve import parse_selection
from mpreg_testkit.commands.simulate_output import progress, write_report
from mpreg_testkit.installed import installed_parts
from mpreg_testkit.sim.comparison import side_by_side
from mpreg_testkit.sim.latency import LatencyMatrix
from mpreg_testkit.traces.formulas import terms_of
from mpreg_testkit.traces.ideal import ideal_queue
from mpreg_testkit.traces.model import Request, Result, capacity_of, demand_of, spread_over
from mpreg_testkit.traces.reader import DAY_S, read_trace
from mpreg_testkit.traces.replay import Replay
from mpreg_testkit.traces.report import GROUPS_MAX, figures, page, rows_of
from mpreg_testkit.traces.setup import Setup, read_setup

IDEAL = "ideal queue"
DAYS_MAX = 31

PLAIN_LOAD_MAX = 10
"""A larger `--load` probably lacks its percent sign."""


@dataclass(frozen=True, kw_only=True)
class TraceCommand:
    """The flags of the command. `sides` has the specs of `--plugins`, then any of `--compare`."""

    trace: Path
    setup: Path | None
    load: str | None
    duration_s: float | None
    config: str | None
    sides: Sequence[Sequence[str]]
    seed: int
    latency: LatencyMatrix | None
    latency_options: Sequence[str]

    def run(self, report: Path | None, *, as_json: bool) -> None:
        """Simulate and print. Raises `InvalidInputError`, `ConfigError`, `PluginError`, and what `Replay` raises."""
        setup, requests = self._inputs()
        for warning in self._warnings(setup, requests):
            _warn(warning)
        runs = self._replays(setup, requests) | {IDEAL: ideal_queue(requests, setup.each_instance(), setup.timeout)}
        found = [figures(name, results) for name, results in runs.items()]
        load = demand_of(requests) / capacity_of(setup.each_instance())
        summary = {
            "seed": self.seed,
            "instances": len(setup.each_instance()),
            "span_s": round(requests[-1].arrival_s, 3),
            "load": round(load, 4) if load else None,
            "runs": found[:-1],
            "ideal": found[-1],
        }
        about = self._about(setup, requests, load)
        cells = side_by_side(list(runs), rows_of(found), has_difference=len(self.sides) > 1)
        print(to_json(summary, indent=2) if as_json else f"{facts(about)}\n\n{table(cells[0], cells[1:])}")
        if report is not None:
            write_report(report, page(about, cells, runs, self._again()), self._again(), summary)

    def _inputs(self) -> tuple[Setup, list[Request]]:
        setup = read_setup(self.setup) if self.setup else Setup()
        for region in setup.regions:
            if self.latency is not None and region not in self.latency.sites:
                expected = f"a site of the matrix ({', '.join(self.latency.sites):.300})"
                got = f"the region {region!r}: change it in the file of --setup"
                raise InvalidInputError(f"expected {expected}, got {got}", where="--latency")
        requests = read_trace(self.trace, setup, _warn)
        if self.duration_s is not None:
            requests = [it for it in requests if it.arrival_s <= self.duration_s]
        if not setup.instances:
            setup = setup.sized_for(demand_of(requests))
            _warn("the instances are made up to fit the trace; describe yours with --setup FILE")
        if self.load is not None:
            requests = _at_load(requests, _share(self.load) * capacity_of(setup.each_instance()))
        if (days := requests[-1].arrival_s / DAY_S) > DAYS_MAX:
            got = f"{days:,.0f}: check the unit of the arrivals, or shorten it with --duration or --load"
            raise InvalidInputError(f"expected at most {DAYS_MAX} days, got {got}", where=str(self.trace))
        return setup, requests

    def _warnings(self, setup: Setup, requests: Sequence[Request]) -> Iterator[str]:
        """Yield the signs that a valid input does not say what the user means."""
        if 2 * (times := len({it.arrival_s for it in requests})) <= len(requests):
            yield (
                f"{len(requests):,} requests have only {times:,} different arrivals, so they come in bursts; "
                "if the times were rounded, save them with fractions of a second"
            )
        if setup.columns.prefixes and not setup.has_caches:
            yield "the trace has prefixes, but no instance has a cache; give its size in blocks, as in `cache: 1000`"
        longest_s = setup.timeout * max(it.speed for it in setup.instances)
        if late := sum(it.cost_s > longest_s for it in requests):
            yield (
                f"{late:,} of {len(requests):,} requests cost more than the timeout of {setup.timeout:g} s; "
                "check `timeout`, and the unit of `columns.cost`"
            )

    def _replays(self, setup: Setup, requests: Sequence[Request]) -> dict[str, list[Result]]:
        runs: dict[str, list[Result]] = {}
        for specs, parts in [(specs, installed_parts(*specs, config=self.config)) for specs in self.sides]:
            name = " ".join(specs) or "as configured"
            name += " again" if name in runs else ""
            replay = Replay(requests, _overridden(setup, specs), parts, self.seed, self.latency)
            with progress(name, has_lines=True) as on_progress:
                runs[name] = replay.play(on_progress)
            for strategy, error in replay.failures.items():  # the figures would be those of its replacement
                fail(clean(f"{name}: {strategy} failed, so the run has no figures: {error}"))
        return runs

    def _about(self, setup: Setup, requests: Sequence[Request], load: float) -> dict[str, str]:
        """Describe how the inputs were understood, so that a wrong unit or default shows."""
        instances, mean_s = setup.each_instance(), sum(it.cost_s for it in requests) / len(requests)
        about = {
            "trace": f"{len(requests):,} requests in {requests[-1].arrival_s:,.1f} s",
            "cost": f"{' + '.join(map(str, terms_of(setup.columns.cost)))}, mean {mean_s:.3g} s",
            "instances": f"{len(instances):,} with {sum(it.slots for it in instances):,} slots in all",
            "load": f"{100 * load:,.1f} % of their capacity" if load else "-",
            "latency": f"until the {'first item' if setup.columns.first_item else 'reply'}",
            "timeout": f"{setup.timeout:g} s",
        }
        if setup.uses_gateway:
            about["calls"] = "streamed through the gateway"
        if setup.has_caches:
            blocks = sum(len(it.prefixes) for it in requests) / len(requests)
            about["caches"] = f"{sum(it.cache for it in instances):,} blocks in all; a mean prompt has {blocks:,.1f}"
            about["load"] += ", before any cache hits" if load else ""
        if setup.columns.group:
            groups = len({it.group for it in requests})
            shown = f"; the table has the {GROUPS_MAX} largest, and JSON all" if groups > GROUPS_MAX else ""
            about["groups"] = f"{groups:,} by {setup.columns.group}{shown}"
        if len(setup.regions) > 1:
            callers = Counter(it.region for it in requests).most_common()
            about["callers"] = ", ".join(
                f"{100 * count / len(requests):.0f} % in {region}" for region, count in callers
            )
            about["round trip"] = "from --latency" if self.latency else f"{1000 * setup.round_trip:g} ms"
        return about

    def _again(self) -> str:
        flags = {"trace": self.trace, "setup": self.setup, "load": self.load, "duration": self.duration_s}
        pairs = [*flags.items(), ("config", self.config), ("seed", self.seed)]
        pairs += [(flag, it) for flag, specs in zip(("plugins", "compare"), self.sides, strict=False) for it in specs]
        words = (word for flag, value in pairs if value is not None for word in (f"--{flag}", str(value)))
        return shlex.join(("mpreg", "simulate", *words, *self.latency_options))


def _warn(text: str) -> None:
    say(f"warning: {clean(text)}")


def _overridden(setup: Setup, specs: Sequence[str]) -> Setup:
    """Return the setup without its policy's balancer if the flags name one. At a node, the policy would win."""
    if all(family != "balancer" for _, family in parse_selection(specs, load_plugins())[0]):
        return setup
    return structs.replace(setup, policy={name: it for name, it in setup.policy.items() if name != "balancer"})


def _share(text: str) -> float:
    match = re.fullmatch(r"(\d{0,6}\.?\d{1,9})\s*(%?)", text.strip())
    if match is None or not float(match[1]) or (not match[2] and float(match[1]) > PLAIN_LOAD_MAX):
        raise InvalidInputError(f"expected a share of the capacity, such as 85% or 0.85, got {text!r}", where="--load")
    return float(match[1]) / (100 if match[2] else 1)


def _at_load(requests: Sequence[Request], demand: float) -> list[Request]:
    if not demand_of(requests):
        message = "expected a trace with costs and gaps between arrivals, got none to scale: leave out the flag"
        raise InvalidInputError(message, where="--load")
    return spread_over(requests, sum(it.cost_s for it in requests) / demand)
