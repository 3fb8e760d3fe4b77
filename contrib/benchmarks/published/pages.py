"""Writes measured tables into Markdown, between `<!-- table NAME -->` and `<!-- end -->`."""

import re
from collections.abc import Mapping, Sequence
from statistics import median

from published.model import Plan, Result, Table

_PLACE = re.compile(r"(<!-- table (\S+) -->\n).*?(<!-- end -->)", re.DOTALL)


def filled(page: str, plan: Plan, results: Mapping[str, Result]) -> str:
    """Return a page with the results in their places. A table without a result stays as it is."""
    texts = {name: _table(plan.tables[name], result) for name, result in results.items()}
    texts["machine"] = _machines(results)
    if all(it.table in results for it in plan.headlines):
        texts["headlines"] = _headlines(plan, results)
    return _PLACE.sub(lambda it: f"{it[1]}\n{texts[it[2]]}\n\n{it[3]}" if it[2] in texts else it[0], page)


def _table(table: Table, result: Result) -> str:
    headings = [it.format_map(result.versions) for it in table.columns.values()]
    rows = [[label, *(_cell(result.figures[name][it]) for it in table.columns)] for name, label in table.rows.items()]
    commands = " and ".join(f"`{it}`" for it in table.commands)
    runs = "One run" if table.runs == 1 else f"{table.runs} runs"
    return f"{_markdown(headings, rows)}\n\n{runs}, by {commands}."


def _headlines(plan: Plan, results: Mapping[str, Result]) -> str:
    rows = []
    for it in plan.headlines:
        result = results[it.table]
        values = [_number(median(result.figures[it.figure][system])) for system in (it.ours, it.peer)]
        rows.append([it.label, *values, plan.tables[it.table].columns[it.peer].format_map(result.versions)])
    return _markdown(["mpreg", "peer", "the peer and its client"], rows)


def _machines(results: Mapping[str, Result]) -> str:
    tables: dict[str, list[str]] = {}
    for name, result in results.items():
        tables.setdefault(result.machine, []).append(f"`{name}`")
    return "\n".join(
        f"{'All tables' if len(tables) == 1 else 'The tables ' + ', '.join(names)} were measured with {machine}."
        for machine, names in tables.items()
    )


def _markdown(headings: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    head, *body = (f"| {' | '.join(row)} |" for row in (["measure", *headings], *rows))
    return "\n".join([head, "|---" * (len(headings) + 1) + "|", *body])


def _cell(values: Sequence[float]) -> str:
    if not values:
        return ""
    low, middle, high = (_number(of(values)) for of in (min, median, max))
    return middle if low == high else f"{middle} ({low}\N{EN DASH}{high})"


def _number(value: float) -> str:
    """Return three significant digits, or two below ten."""
    return f"{float(f'{value:.{3 if value >= 10 else 2}g}'):,.10g}"
