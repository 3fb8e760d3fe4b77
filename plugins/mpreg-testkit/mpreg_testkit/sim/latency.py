"""A latency matrix: measured round trips between sites, read from a CSV or JSON file.

CSV: the first row and the first column name the sites. JSON: `{"a": {"b": 12.5}}`, or that under the key `rtt_ms` with
optional `coordinates` (`{"a": [latitude, longitude]}`), or several such matrices by name.

Values are milliseconds. A pair needs a value in one direction; if it has both, their mean counts. The value of a site
with itself is the round trip between its nodes, and may be left out.
"""

import csv
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path
from typing import NamedTuple
from unicodedata import normalize

from mpreg_core import Coordinates, InvalidInputError, did_you_mean
from mpreg_core.text_files import read_text_file
from mpreg_testkit.sim.csv_rows import DELIMITERS, rows_of

FILE_BYTES_MAX = 16 * 1024 * 1024
RTT_MS_MAX = 10_000.0
REGION_CHARACTERS_MAX = 48
"""The ids of a region's nodes begin with its name, and have at most 63 characters."""

NO_VALUE = ("", "-", "\N{EN DASH}", "\N{EM DASH}", "n/a", "na", "#n/a", "null")
_NUMBER = re.compile(r"\+?(\d+[.,]?\d*|[.,]\d+)(e[+-]?\d+)?", re.ASCII)
_THOUSANDS = re.compile(r"[1-9]\d{0,2},\d{3}")


@dataclass(frozen=True, slots=True)
class LatencyMatrix:
    """`sites` are names of regions, in the order of the file. `rtts_ms` has each pair of them in both directions.

    A site with itself is in `rtts_ms` only if the file has a value above 0. `places` has the sites with coordinates.
    """

    sites: Sequence[str]
    rtts_ms: Mapping[tuple[str, str], float]
    places: Mapping[str, Coordinates]


class Cell(NamedTuple):
    """One value as the file has it. `place` says where it is, for errors."""

    source: str
    target: str
    value: object
    place: str


def read_latency(path: Path, name: str | None = None) -> LatencyMatrix:
    """The matrix in a file; `name` chooses one of several. Raises `InvalidInputError`, which names the place."""
    try:
        text = read_text_file(path, FILE_BYTES_MAX)
        if path.suffix.lower() == ".json" or text.lstrip().startswith(("{", "[")):
            return _from_json(text, name)
        if name is not None:
            raise ValueError(f"expected a JSON file with a matrix named {name!r}, got CSV: leave out --matrix")
        return _matrix(list(_csv_cells(text)), {})
    except OSError as error:
        raise InvalidInputError(f"cannot read the latency matrix: {error.strerror}", where=str(path)) from error
    except (ValueError, csv.Error, RecursionError) as error:
        raise InvalidInputError(str(error), where=str(path)) from error


# CSV


def _csv_cells(text: str) -> Iterator[Cell]:
    """The header is the first row with two names or more. Lines with one cell above it are titles."""
    rows = max((_rows(text, delimiter) for delimiter in DELIMITERS), key=_usual_width)
    at = next((at for at, (_, row) in enumerate(rows) if sum(map(bool, row[1:])) >= 2), None)
    if at is None:
        raise ValueError("expected a header row that names two sites or more, like `from,eu,us`, got none")
    (header_line, cells), body = rows[at], rows[at + 1 :]
    header = cells[: _width(cells)]
    first = min((_indent(row) for _, row in body), default=0)  # the column with the names of the rows
    if first >= len(header) - 1 or any(_NUMBER.fullmatch(name) and "." in name for name in header[first + 1 :]):
        raise ValueError(f"line {header_line}: expected a header row with the names of the sites, got {header[:3]}")
    named = _once([(name, f"line {header_line}, column {at + 1}") for at, name in enumerate(header) if at > first])
    columns = {region: at for at, region in enumerate(named, first + 1)}
    sources = _once([(row[first], f"line {line}, column {first + 1}") for line, row in body])
    is_triangle = all(len(row) <= columns.get(source, 0) + 1 for source, (_, row) in zip(sources, body, strict=True))
    for source, (line, row) in zip(sources, body, strict=True):
        if _width(row) > len(header) or (len(row) < len(header) and not is_triangle):
            raise ValueError(
                f"line {line}: expected {len(header)} cells as in the header, got {len(row)}: "
                "give each column a cell, also that of the names, and write decimals with a point"
            )
        if source not in columns:
            hint = did_you_mean(row[first], header[first + 1 :])
            raise ValueError(
                f"line {line}: expected a site that the header in line {header_line} names, got {row[first]!r}{hint}: "
                "a matrix has the same sites in its first row and its first column"
            )
        for at in columns.values():
            place = f"line {line}, column {at + 1} ({row[first]} to {header[at]})"
            yield Cell(row[first], header[at], row[at] if at < len(row) else None, place)


def _rows(text: str, delimiter: str) -> list[tuple[int, list[str]]]:
    """Line number and cells. Empty rows and comments are left out."""
    return [(line, cells) for line, cells in rows_of(text, delimiter) if not cells[0].startswith("#")]


def _usual_width(rows: Sequence[tuple[int, Sequence[str]]]) -> tuple[int, int]:
    """Score a delimiter: the rows that it splits, then the width of the first of them."""
    split = [_width(row) for _, row in rows if _width(row) > 1]
    return len(split), next(iter(split), 0)


def _width(row: Sequence[str]) -> int:
    """The number of cells up to the last one that is not empty."""
    return len(row) - _indent(row[::-1])


def _indent(row: Sequence[str]) -> int:
    return next(at for at, cell in enumerate(row) if cell)


def _once(names: Sequence[tuple[str, str]]) -> list[str]:
    """The regions of names, each given with its place. No two may be the same."""
    seen: dict[str, str] = {}
    for name, place in names:
        region = region_of(name, place)
        if region in seen:
            raise ValueError(f"{place}: expected each site once, got {name!r} also at {seen[region]}: rename one")
        seen[region] = place
    return list(seen)


# JSON


def _from_json(text: str, name: str | None) -> LatencyMatrix:
    try:
        found = json.loads(text, object_pairs_hook=_without_repeats)
    except json.JSONDecodeError as error:
        place = f"line {error.lineno}, column {error.colno}"
        raise ValueError(f"{place}: expected JSON, got a syntax error: {error.msg.lower()}") from error
    chosen, path = _chosen(_object(found, "$"), name)
    rows, rows_path = (chosen["rtt_ms"], f"{path}.rtt_ms") if "rtt_ms" in chosen else (chosen, path)
    cells = []
    _once([(source, f"{rows_path}.{source}") for source in _object(rows, rows_path)])
    for source, row in _object(rows, rows_path).items():
        targets = _object(row, f"{rows_path}.{source}")
        _once([(target, f"{rows_path}.{source}.{target}") for target in targets])
        cells += [Cell(source, target, value, f"{rows_path}.{source}.{target}") for target, value in targets.items()]
    places = _object(chosen.get("coordinates", {}), f"{path}.coordinates") if "rtt_ms" in chosen else {}
    paths = {site: f"{path}.coordinates.{site}" for site in places}
    return _matrix(cells, {region_of(site, paths[site]): _place(places[site], paths[site]) for site in places})


def _without_repeats(pairs: Sequence[tuple[str, object]]) -> dict[str, object]:
    found: dict[str, object] = {}
    for key, value in pairs:
        if key in found:
            raise ValueError(f"expected each key once in an object, got {key!r} twice: remove one")
        found[key] = value
    return found


def _object(value: object, path: str) -> Mapping[str, object]:
    if not isinstance(value, dict):
        raise ValueError(f'{path}: expected an object by site, as in {{"eu": {{"us": 80}}}}, got {_shown(value)}')
    return value


def _chosen(top: Mapping[str, object], name: str | None) -> tuple[Mapping[str, object], str]:
    """The object with the matrix, and its path. A named matrix is an object that holds objects."""
    named = [
        key
        for key, value in top.items()
        if "rtt_ms" not in top
        and isinstance(value, dict)
        and ("rtt_ms" in value or (value and all(isinstance(row, dict) for row in value.values())))
    ]
    if name is None and len(named) > 1:
        raise ValueError(f"expected one matrix, got {', '.join(named)}: choose one, as with --matrix {named[0]}")
    if name is not None and name not in named:
        there = f"{did_you_mean(name, named)}: choose one of {', '.join(named)}" if named else ": leave out --matrix"
        raise ValueError(f"expected a matrix named {name!r}, got none{there}")
    key = name or next(iter(named), None)
    return (top, "$") if key is None else (_object(top[key], key), f"$.{key}")


def _place(value: object, path: str) -> Coordinates:
    match value:
        case [int() | float() as north, int() | float() as east] if abs(north) <= 90 and abs(east) <= 180:
            return Coordinates(north, east)
    raise ValueError(f"{path}: expected [latitude, longitude] in degrees, got {_shown(value)}")


# both


def _matrix(cells: Sequence[Cell], places: Mapping[str, Coordinates]) -> LatencyMatrix:
    regions = {cell.source: region_of(cell.source, cell.place) for cell in cells}
    regions |= {cell.target: region_of(cell.target, cell.place) for cell in cells}
    sites = tuple(dict.fromkeys(regions.values()))
    if len(sites) < 2:
        raise ValueError(f"expected round trips between two sites or more, got {len(sites)}")
    given: dict[tuple[str, str], float] = {}
    has_decimal_commas = _has_decimal_commas(cells)
    for cell in cells:
        pair = regions[cell.source], regions[cell.target]
        if rtt_ms := _rtt_ms(cell, is_diagonal=pair[0] == pair[1], has_decimal_commas=has_decimal_commas):
            given[pair] = rtt_ms
    rtts_ms = {(site, site): given[site, site] for site in sites if (site, site) in given}
    for a, b in combinations(sites, 2):
        both = [given[pair] for pair in ((a, b), (b, a)) if pair in given]
        if not both:
            raise ValueError(f"expected a round trip between {a} and {b}, got none in either direction: add one")
        rtts_ms[a, b] = rtts_ms[b, a] = sum(both) / len(both)
    return LatencyMatrix(sites, rtts_ms, places)


def region_of(name: str, place: str) -> str:
    """The name of a site as that of a region: `São Paulo` is `sao-paulo`."""
    plain = normalize("NFKD", name).encode("ascii", "ignore").decode().lower()
    region = re.sub(r"[^a-z0-9._]+", "-", plain).strip("-._")
    if not 0 < len(region) <= REGION_CHARACTERS_MAX:
        wanted = f"the name of a site, with 1 to {REGION_CHARACTERS_MAX} Latin letters or digits"
        raise ValueError(f"{place}: expected {wanted}, got {_shown(name)}")
    return region


def _text(value: object) -> str:
    return str(value).strip().lower().removesuffix("ms").rstrip()


def _has_decimal_commas(cells: Sequence[Cell]) -> bool:
    """True if no value has a point, and the commas cannot all separate thousands."""
    texts = [text for cell in cells if cell.source != cell.target and _NUMBER.fullmatch(text := _text(cell.value))]
    commas = [text for text in texts if "," in text]
    is_clear = len(commas) == len(texts) or not all(map(_THOUSANDS.fullmatch, commas))
    return is_clear and not any("." in text for text in texts)


def _rtt_ms(cell: Cell, *, is_diagonal: bool, has_decimal_commas: bool) -> float | None:
    """None if the cell is empty."""
    text = _text(cell.value)
    if cell.value is None or text in NO_VALUE:
        return None
    if not _NUMBER.fullmatch(text):
        raise ValueError(f"{cell.place}: expected a round trip in ms, like 12.5, got {_shown(cell.value)}")
    if _THOUSANDS.fullmatch(text) and not has_decimal_commas:
        raise ValueError(
            f"{cell.place}: expected a round trip in ms, got {text!r}, which has two readings: "
            f"write {text.replace(',', '')} or {text.replace(',', '.')}"
        )
    rtt_ms = float(text.replace(",", "."))
    if rtt_ms > RTT_MS_MAX or (rtt_ms == 0 and not is_diagonal):
        raise ValueError(
            f"{cell.place}: expected a round trip above 0 and up to {RTT_MS_MAX:.0f} ms, got {_shown(cell.value)}: "
            "give milliseconds, and leave out what was not measured"
        )
    return rtt_ms


def _shown(value: object) -> str:
    return f"{value!r:.60}"
