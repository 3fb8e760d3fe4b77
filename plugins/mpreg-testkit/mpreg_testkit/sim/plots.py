"""Small drawings in SVG for the report: curves and bars. They need nothing but a browser."""

from collections.abc import Iterable, Sequence
from html import escape
from itertools import cycle
from math import ceil, floor, log10
from statistics import median_high

WIDTH, HEIGHT, MARGIN = 640, 200, 34
COLOURS = ("#2f6fde", "#d9822b", "#2a8a3e", "#a04fc0")
DASHES = ("none", "8 6", "2 4", "12 18")
"""Each curve has its own pattern, so that equal curves do not hide each other."""

NOTHING = '<p class="dim">nothing was measured</p>'
DOTS_MAX = 20
GRID_LINES_MAX = 5

Point = tuple[float, float]


def lines(
    series: Sequence[Sequence[Point]], x_unit: str, y_unit: str, *, by_decades: bool = False, x_end: float = 0.0
) -> str:
    """Curves over one another, from 0 up; `by_decades` makes the x axis logarithmic, and marks the points if few.

    With `x_end`, a linear x axis runs from 0 to there. Otherwise it spans the points.
    """
    points = [point for line in series for point in line]
    if not points:
        return NOTHING
    first, last = (0.0, x_end) if x_end else (min(x for x, _ in points), max(x for x, _ in points))
    if by_decades:
        series = [[(log10(x), y) for x, y in line] for line in series]
    x_min, x_max = (log10(first), log10(last)) if by_decades else (first, last)
    y_max = max(y for _, y in points) or 1.0
    drawn = ""
    for line, colour, dashes in zip(series, COLOURS, DASHES, strict=False):
        path = " ".join(f"{_x(x, x_min, x_max):.1f},{_y(y, y_max):.1f}" for x, y in _thinned(line))
        drawn += (
            f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2" stroke-dasharray="{dashes}"/>'
        )
        if len(line) <= (DOTS_MAX if by_decades else 1):
            dots = ((_x(x, x_min, x_max), _y(y, y_max)) for x, y in line)
            drawn += "".join(f'<circle cx="{x:.1f}" cy="{y:.1f}" r="4" fill="{colour}"/>' for x, y in dots)
    if by_decades:
        drawn = "".join(_decade(power, x_min, x_max) for power in range(ceil(x_min), floor(x_max) + 1)) + drawn
    left, right = (_short(first), _short(last)) if by_decades else ("0", _short(last - first))
    return _frame(_y_grid(y_max) + drawn, f"{left} {x_unit}", f"{right} {x_unit}", f"{_short(y_max)} {y_unit}")


def shares(series: Sequence[Sequence[float]], unit: str) -> str:
    """The share of all values up to each value. A few values that are far off do not hide the others."""
    if not any(series):
        return NOTHING
    least = min((value for each in series for value in each if value > 0), default=1.0)
    points = [
        [(max(value, least), 100 * place / len(each)) for place, value in enumerate(sorted(each), 1)] for each in series
    ]
    note = "; ".join(
        f'<span style="color:{colour}">median {_short(median_high(each))} {unit} of {len(each):,}</span>'
        for each, colour in zip(series, cycle(COLOURS))
        if each
    )
    return lines(points, unit, "%", by_decades=True) + f'<p class="dim">{note}</p>'


def bars(values: Sequence[tuple[str, float, str]]) -> str:
    """A bar for each name and value, with what is to be written beside it."""
    if not values:
        return NOTHING
    row, left, most = 20, 190, max(value for _, value, _ in values) or 1.0
    room = WIDTH - left - 150
    drawn = "".join(
        f'<text x="0" y="{at * row + 14}">{escape(name)}</text><rect x="{left}" y="{at * row + 5}" height="11" '
        f'width="{max(1.0, room * value / most):.1f}" fill="{COLOURS[0]}"/>'
        f'<text x="{left + max(1.0, room * value / most) + 6:.1f}" y="{at * row + 14}">{escape(beside)}</text>'
        for at, (name, value, beside) in enumerate(values)
    )
    return f'<svg viewBox="0 0 {WIDTH} {len(values) * row + 6}" role="img">{drawn}</svg>'


def legend(names: Sequence[str]) -> str:
    """The name of each curve, in its colour."""
    spans = (
        f'<span style="color:{colour}">&#9632; {escape(name)}</span>' for name, colour in zip(names, cycle(COLOURS))
    )
    return f"<p>{' '.join(spans)}</p>"


def _y_grid(top: float) -> str:
    """Horizontal lines at a few round values below the top, with their numbers."""
    power = 10.0 ** floor(log10(top / GRID_LINES_MAX))
    step = next(it * power for it in (1, 2, 5, 10, 20) if it * power * GRID_LINES_MAX >= top)
    drawn = ""
    for value in (step * number for number in range(ceil(top / step))):
        y, label = _y(value, top), f"{value / 1000:g}k" if value >= 1000 else f"{value:g}"
        drawn += f'<line class="axis" x1="{MARGIN}" y1="{y:.1f}" x2="{WIDTH - MARGIN}" y2="{y:.1f}"/>'
        drawn += f'<text x="{MARGIN - 3}" y="{y + 4:.1f}" text-anchor="end">{label}</text>'
    return drawn


def _decade(power: int, low: float, high: float) -> str:
    """A line at 1, 10, 100 and so on. It has its number, unless that of an end of the axis is there."""
    x, base = _x(power, low, high), HEIGHT - MARGIN
    line = f'<line class="axis" x1="{x:.1f}" y1="{MARGIN}" x2="{x:.1f}" y2="{base}"/>'
    if not MARGIN + 70 < x < WIDTH - MARGIN - 70:
        return line
    return line + f'<text x="{x:.1f}" y="{base + 16}" text-anchor="middle">{_short(10.0**power)}</text>'


def _short(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.3g}"


def _thinned(line: Sequence[Point]) -> Iterable[Point]:
    """At most some 400 points: a screen has no more."""
    step = max(1, len(line) // 400)
    return [*line[::step], line[-1]] if line else []


def _x(x: float, low: float, high: float) -> float:
    return MARGIN + (x - low) / max(high - low, 1e-9) * (WIDTH - 2 * MARGIN)


def _y(y: float, top: float) -> float:
    return HEIGHT - MARGIN - y / top * (HEIGHT - 2 * MARGIN)


def _frame(drawn: str, left: str, right: str, top: str) -> str:
    base = HEIGHT - MARGIN
    return (
        f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img">'
        f'<line class="axis" x1="{MARGIN}" y1="{base}" x2="{WIDTH - MARGIN}" y2="{base}"/>'
        f'<line class="axis" x1="{MARGIN}" y1="{MARGIN}" x2="{MARGIN}" y2="{base}"/>{drawn}'
        f'<text x="{MARGIN}" y="{base + 16}">{escape(left)}</text>'
        f'<text x="{WIDTH - MARGIN}" y="{base + 16}" text-anchor="end">{escape(right)}</text>'
        f'<text x="{MARGIN}" y="{MARGIN - 8}">{escape(top)}</text></svg>'
    )
