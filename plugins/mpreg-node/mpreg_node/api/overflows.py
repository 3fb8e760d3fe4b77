"""Drops that happen outside the steps of a node, reported to it as exceeded limits.

Findings are part of what a node decides, and a recording replays only what goes into a step. So these drops are added
up where they happen, and reported in a step now and then.
"""

from collections import Counter
from collections.abc import Sequence

from mpreg_client.messages.feeds import Drops
from mpreg_node.runtime.driver import Driver

OF_OUTBOX = {
    "outbox_full": "OUTBOX_BYTES_MAX",
    "outbox_parts": "OUTBOX_PARTS_BYTES_MAX",
    "outbox_peers": "OUTBOX_PEERS_MAX",
}


class DriverOverflows:
    """The drops of a driver's outbox and companions, and of the listeners in its process."""

    def __init__(self, driver: Driver, listeners: Sequence[Drops]) -> None:
        self._driver = driver
        self._listeners = listeners
        self._reported: dict[object, int] = {}

    def report(self) -> None:
        """Report the drops since the last call to the node."""
        totals: dict[object, tuple[str, int]] = {each: ("EVENT_QUEUE_MAX", each.count) for each in self._listeners}
        for key, total in self._driver.core.itself.state.counters.items():
            name, labels = key
            if name == "mpreg_questions_dropped_total":
                totals[key] = "QUESTIONS_MAX", total
            elif name == "mpreg_frames_out_dropped_total" and (limit := OF_OUTBOX.get(dict(labels)["reason"])):
                totals[key] = limit, total
        news: Counter[str] = Counter()
        for source, (limit, total) in totals.items():
            news[limit] += max(0, total - self._reported.get(source, 0))
        self._reported = {source: total for source, (_, total) in totals.items()}
        for limit, count in (+news).items():
            with self._driver.step() as core:
                core.state.exceeded(limit, count)
