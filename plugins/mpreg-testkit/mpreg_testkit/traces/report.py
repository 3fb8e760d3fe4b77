"""The results of a trace as figures, as a table, and as a page with plots."""

import html
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import islice
from typing import Any

from mpreg_cli.program.text import clean
from mpreg_testkit.sim.comparison import Row
from mpreg_testkit.sim.plots import Point, bars, legend, lines, shares
from mpreg_testkit.sim.report import plain_page, quantile
from mpreg_testkit.traces.model import Result, work_of

WINDOWS, WINDOW_REQUESTS_MIN = 60, 20
"""A plot over time has at most so many points, which stand for at least so many requests on average."""

BARS_MAX = 24

GROUPS_MAX, GROUP_CHARACTERS_MAX = 20, 40
"""A table shows the largest groups, and the start of their names. The figures have all, in full."""

_MAIN = (("succeeded", "%", "success_share"), ("p50", "ms", "request_ms_p50"), ("p99", "ms", "request_ms_p99"))
_OF_CACHES = (("p99 of the wait", "ms", "wait_ms_p99"), ("cache hits", "%", "cache_hit_share"))


def figures(name: str, results: Sequence[Result]) -> dict[str, Any]:
    """Return the measurements of a run: of all requests, of each priority, and of any groups, the largest first."""
    priorities = sorted({it.request.priority for it in results}, reverse=True)
    groups: defaultdict[str, list[Result]] = defaultdict(list)
    for result in results:
        if result.request.group:
            groups[result.request.group].append(result)
    by_size = sorted(groups, key=lambda it: (-len(groups[it]), it))
    return {
        "name": name,
        **_measured(results),
        "served_by_region": dict(sorted(Counter(it.instance.region for it in results if it.instance).items())),
        "priorities": {
            str(each): _measured([it for it in results if it.request.priority == each]) for each in priorities
        },
        **({"groups": {it: _measured(groups[it]) for it in by_size}} if groups else {}),
    }


def _measured(results: Sequence[Result]) -> dict[str, Any]:
    """The latencies, and the share that left its region, are those of the successes."""
    latencies = _latencies_ms(results)
    left = sum(it.instance.region != it.request.region for it in results if it.instance)
    return {
        "requests": len(results),
        "requests_answered": len(latencies),
        "requests_failed": dict(Counter(it.error for it in results if it.error).most_common()),
        "success_share": len(latencies) / len(results) if results else None,
        "request_ms_p50": quantile(latencies, 0.5),
        "request_ms_p99": quantile(latencies, 0.99),
        "left_region_share": left / len(latencies) if latencies else None,
        **(_of_caches(results) if any(it.request.prefixes for it in results) else {}),
    }


def _of_caches(results: Sequence[Result]) -> dict[str, float | None]:
    """The longest prompts decide the p99 of the latency. So the wait is the latency without a request's own work."""
    served = [(it, work_of(it.request, it.instance, it.cached)) for it in results if it.instance]
    blocks = sum(len(it.request.prefixes) for it, _ in served)
    return {
        "wait_ms_p99": quantile([1000 * max(0.0, it.latency_s - work.first_item_s) for it, work in served], 0.99),
        "cache_hit_share": sum(it.cached for it, _ in served) / blocks if blocks else None,
    }


def _latencies_ms(results: Sequence[Result]) -> list[float]:
    return [1000 * it.latency_s for it in results if not it.error]


def rows_of(runs: Sequence[Mapping[str, Any]]) -> list[Row]:
    """Return the rows of the table, from the `figures` of each run."""
    rows = _rows("", runs, (*_MAIN, *_OF_CACHES))
    rows.append(Row("left its region", "%", [it["left_region_share"] for it in runs]))
    for code in sorted({code for it in runs for code in it["requests_failed"]}):
        rows.append(Row(f"failed: {code}", "", [it["requests_failed"].get(code, 0) for it in runs]))
    if len(regions := sorted({region for it in runs for region in it["served_by_region"]})) > 1:
        rows += [Row(f"served in {each}", "", [it["served_by_region"].get(each, 0) for it in runs]) for each in regions]
    if len(priorities := runs[0]["priorities"]) > 1:
        for priority in priorities:
            rows += _rows(f"priority {priority}: ", [it["priorities"][priority] for it in runs], _MAIN)
    for group in islice(runs[0].get("groups", ()), GROUPS_MAX):
        name = group if len(group) <= GROUP_CHARACTERS_MAX else f"{group[:GROUP_CHARACTERS_MAX]}..."
        rows += _rows(f"group {name}: ", [it["groups"][group] for it in runs], (*_MAIN, *_OF_CACHES))
    return rows


def _rows(prefix: str, parts: Sequence[Mapping[str, Any]], kinds: Sequence[tuple[str, str, str]]) -> list[Row]:
    return [Row(prefix + label, unit, [it.get(key) for it in parts]) for label, unit, key in kinds]


def page(
    about: Mapping[str, str], cells: Sequence[Sequence[str]], runs: Mapping[str, Sequence[Result]], command: str
) -> str:
    """Return the page: the inputs, the table with these `cells`, and the plots."""
    windows = [_windows(results) for results in runs.values()]
    names, width_s = legend(list(runs)), _window_s(next(iter(runs.values())))
    end_s = width_s * len(windows[0])

    def over_time(key: str, unit: str, factor: float = 1.0) -> str:
        curves = [_curve(it, lambda part: _measured(part).get(key), factor) for it in windows]
        return names + lines(curves, "s", unit, x_end=end_s)

    has_prefixes = any(it.request.prefixes for it in next(iter(runs.values())))
    parts = [
        "<h1>Replay of a trace</h1><p>",
        "<br>".join(f'<span class="dim">{_escaped(label)}:</span> {_escaped(text)}' for label, text in about.items()),
        '</p><table style="table-layout: auto">',
        f"{_html_row(cells[0], 'th')}{''.join(_html_row(row, 'td') for row in cells[1:])}</table>",
        "<h2>Latency distribution</h2>" + names + shares([_latencies_ms(it) for it in runs.values()], "ms"),
        "<h2>Arrivals</h2>" + lines([_curve(windows[0], len, 1 / width_s)], "s", "requests/s", x_end=end_s),
        "<h2>Successes</h2>" + over_time("success_share", "%", 100),
        "<h2>Latency, p50</h2>" + over_time("request_ms_p50", "ms"),
        "<h2>Latency, p99</h2>" + over_time("request_ms_p99", "ms"),
        "<h2>Cache hits</h2>" + over_time("cache_hit_share", "%", 100) if has_prefixes else "",
        "<h2>Requests that left their region</h2>" + over_time("left_region_share", "%", 100),
        *(f"<h2>Busiest instances: {_escaped(name)}</h2>{_busiest(results)}" for name, results in runs.items()),
        f"<h2>Reproduce</h2><p><code>{_escaped(command)}</code></p>",
    ]
    return plain_page("".join(parts))


def _escaped(text: str) -> str:
    return html.escape(clean(text))


def _html_row(cells: Sequence[str], tag: str) -> str:
    return "<tr>" + "".join(f"<{tag}>{_escaped(it)}</{tag}>" for it in cells) + "</tr>"


def _window_count(results: Sequence[Result]) -> int:
    return max(2, min(WINDOWS, len(results) // WINDOW_REQUESTS_MIN))


def _window_s(results: Sequence[Result]) -> float:
    return results[-1].request.arrival_s / _window_count(results) or 1.0


def _windows(results: Sequence[Result]) -> dict[float, list[Result]]:
    """Group the results by their arrival: the middle of a window -> its results."""
    count, width_s = _window_count(results), _window_s(results)
    windows: list[list[Result]] = [[] for _ in range(count)]
    for it in results:
        windows[min(count - 1, int(it.request.arrival_s / width_s))].append(it)
    return {(number + 0.5) * width_s: window for number, window in enumerate(windows)}


def _curve(
    windows: Mapping[float, Sequence[Result]], measure: Callable[[Sequence[Result]], float | None], factor: float
) -> list[Point]:
    return [(at_s, value * factor) for at_s, part in windows.items() if (value := measure(part)) is not None]


def _busiest(results: Sequence[Result]) -> str:
    served = Counter(f"{it.instance.id} ({it.instance.region})" for it in results if it.instance)
    return bars([(name, count, f"{count:,} requests") for name, count in served.most_common(BARS_MAX)])
