"""The display of the tour: the tree of nodes and the steps. It fits 80 columns and 24 lines."""

from collections.abc import Sequence

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text
from rich.tree import Tree

from mpreg.demo.fleet import Fleet
from mpreg.demo.shape import Place
from mpreg.demo.tour import Step, Tour
from mpreg_core import NodeId

REGIONS_IN_FULL = 3
_MARKS = {
    "waits": ("·", "dim"),
    "runs": ("▸", "yellow"),
    "held": ("✓", "green"),
    "skipped": ("-", "dim"),
    "failed": ("✗", "bold red"),
}
_DOTS = {"alive": ("●", "green"), "suspect": ("●", "yellow"), "down": ("✗", "bold red"), "joining": ("○", "yellow")}


class TourView:
    """The picture of a fleet and its tour."""

    def __init__(self, fleet: Fleet, tour: Tour) -> None:
        self._fleet, self._tour = fleet, tour

    def __rich__(self) -> RenderableType:
        """The whole picture as it is now."""
        return Group(title(self._fleet), self._tree(), Text(), steps_table(self._tour.steps, fold=False))

    def _tree(self) -> Tree:
        """Global hubs, below them regions, below them local hubs each with its leaves in its line."""
        shape, homes = self._fleet.shape, self._homes()
        hubs = shape.of("global")
        root = Tree(self._line(hubs), guide_style="dim", hide_root=False)
        for place in shape.of("regional"):
            line = self._line([place])
            branch = root.add(line)
            locals_ = shape.of("local", place.region)
            if len(shape.region_names) > REGIONS_IN_FULL or len(locals_) > REGIONS_IN_FULL:
                up = sum(self._fleet.seats[local.id].node is not None for local in locals_)
                line.append(f"{up} of {len(locals_)} local hubs running", "dim")
                continue
            for local in locals_:
                branch.add(self._line([local, *homes.get(local.id, ())]))
        return root

    def _homes(self) -> dict[NodeId, list[Place]]:
        """The leaves by the hub that they are attached to now, or were made for."""
        homes: dict[NodeId, list[Place]] = {}
        for place in self._fleet.shape.of("cluster"):
            node = self._fleet.seats[place.id].node
            home = node.status().parent_hub if node is not None else None
            homes.setdefault(home or place.parent or "", []).append(place)
        return homes

    def _line(self, places: Sequence[Place]) -> Text:
        line = Text(no_wrap=True, overflow="ellipsis")
        for place in places:
            dot, style = _DOTS[self._status(place)]
            line.append(f"{dot} ", style)
            line.append(f"{place.id}  ", "dim" if place.tier == "cluster" else "")
        return line

    def _status(self, place: Place) -> str:
        node = self._fleet.seats[place.id].node
        if node is None:
            return "down"
        return "alive" if node.ready() else "joining"


def title(fleet: Fleet) -> Text:
    """The first line of the display."""
    line = Text.assemble(("mpreg demo", "bold"), f"   {len(fleet.running)} nodes on this machine")
    if (api := fleet.served.get("http")) is not None:
        line.append("   dashboard: ").append(f"http://{api}", "underline")
    return line


def steps_table(steps: Sequence[Step], *, fold: bool) -> Table:
    """A line for each step: its mark, its name, and what was seen, or what it is about to show."""
    table = Table(box=None, pad_edge=False, padding=(0, 1, 0, 0), show_header=False, expand=True)
    table.add_column(width=1)
    table.add_column(width=max(len(step.name) for step in steps))
    table.add_column(no_wrap=not fold, overflow="fold" if fold else "ellipsis", ratio=1)
    for step in steps:
        mark, style = _MARKS[step.state]
        words = Text(step.seen or step.shows, style="" if step.seen else "dim")
        table.add_row(Text(mark, style), Text(step.name, "bold" if step.state == "runs" else ""), words)
    return table
