"""The formats of `tables.toml` and `figures.json`."""

from msgspec import Struct

from published.recording import Figures


class Table(Struct, frozen=True, forbid_unknown_fields=True):
    """A table of the manual. `rows` and `columns` map the names of figures and systems to their headings.

    The commands must give `runs` values for each cell. `{name}` in a column's heading is the version of that program.
    `empty` maps a figure to the systems that have no such figure.
    """

    commands: list[str]
    runs: int
    columns: dict[str, str]
    rows: dict[str, str]
    empty: dict[str, list[str]] = {}


class Headline(Struct, frozen=True, forbid_unknown_fields=True):
    """A row of the README's table: two cells of a row in the manual."""

    label: str
    table: str
    figure: str
    ours: str
    peer: str


class Plan(Struct, frozen=True, forbid_unknown_fields=True):
    """`versions` has the command that prints each program's version. Any other name is a Python distribution."""

    versions: dict[str, str]
    tables: dict[str, Table]
    headlines: list[Headline]


class Result(Struct, frozen=True):
    """The last measurement of a table."""

    machine: str
    versions: dict[str, str]
    figures: Figures
