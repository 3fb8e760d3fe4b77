"""Configuration that a program made before its node runs. The next matching node takes it when it starts."""

import atexit
import warnings
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from mpreg_core import NodeApi


@dataclass(frozen=True, eq=False)
class Pending:
    """The `settings` of an object of the class `owner`, and what it does once the node runs.

    If `node_id` is None, any node matches.
    """

    owner: str
    node_id: str | None
    settings: Mapping[str, object]
    on_start: Callable[[NodeApi], None]


waiting: list[Pending] = []


@atexit.register
def warn_of_unused() -> None:
    """Warn of each object that never met its node."""
    for owner, node_id in dict.fromkeys((each.owner, each.node_id) for each in waiting):
        node = "no node" if node_id is None else f"no node {node_id!r}"
        message = f"{owner} had no effect: {node} started in this program by `async with ProductionNode(...)`"
        warnings.warn(message, RuntimeWarning, stacklevel=1)
