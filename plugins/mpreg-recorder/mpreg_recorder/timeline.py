"""Several recordings on one time line, by the wall clock of each node."""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Any

OF_ONE_REPLAY = ("events", "why", "later", "route", "compared")
"""Fields that are left out of the list of recordings."""


def together(found: Sequence[dict[str, Any]], moments: Sequence[dict[str, Any]]) -> dict[str, Any]:
    """Merge the results of several replays. `moments` are those that found the wanted event; the earliest counts."""
    first = min(moments, key=lambda each: each["events"][-1]["at"], default=None)
    events = sorted(
        ({"at": line["at"], "node": each["node"], "says": line["says"]} for each in found for line in each["events"]),
        key=lambda line: line["at"],
    )
    if first is not None:
        last = {**first["events"][-1], "node": first["node"]}
        events = [*takewhile(lambda line: line != last, events), last]
    recordings = [{name: value for name, value in each.items() if name not in OF_ONE_REPLAY} for each in found]
    return {
        "recordings": recordings,
        "same": all(each["same"] for each in found),
        "events": events,
        "why": first["why"] if first is not None else [],
    }


def lines_of(together: dict[str, Any]) -> Iterator[str]:
    """Format the merged events and their causes as text."""
    width = max((len(line["node"]) for line in together["events"]), default=0)
    if together["events"]:
        yield "events:"
    for line in together["events"]:
        yield f"  {line['at'][11:23]:12}  {line['node']:{width}}  {line['says']}"
    if together["why"]:
        yield f"why, at {together['events'][-1]['node']}:"
    for line in together["why"]:
        yield f"  {line['at'][11:23]:12}  {line['says']}"
