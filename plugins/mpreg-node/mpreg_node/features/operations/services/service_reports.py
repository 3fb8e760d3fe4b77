"""What a node reports about a service that is overloaded, failing or awaited. The reports travel with the findings.

Only the first node of a request knows whether it was refused in the end, and a query of the catalog does not reach
nodes without instances.
"""

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core.frames.numbers import Natural
from mpreg_core.names import Name

REPORTS_MAX = 128

type Rate = Annotated[float, Meta(ge=0, le=1e9)]


class ServiceReport(Struct, frozen=True, array_like=True):
    """The rate of each `ShedOutcome` among the requests from `node`, and its instances that fail all their requests.

    `waiting` and `waited_ms` are the node's `Backlog`.
    """

    node: Name
    service: Name
    refused: Rate = 0.0
    moved: Rate = 0.0
    cross_region: Rate = 0.0
    failing: Natural = 0
    waiting: Natural = 0
    waited_ms: Natural = 0


def merged(reports: Iterable[ServiceReport]) -> tuple[ServiceReport, ...]:
    """Return the last report of each node and service, up to the `REPORTS_MAX` worst."""
    each = {(it.node, it.service): it for it in reports}.values()
    return tuple(sorted(each, key=_worst_first)[:REPORTS_MAX])


def _worst_first(it: ServiceReport) -> tuple[float, int, int, str, str]:
    return -it.refused - it.cross_region, -it.failing, -it.waiting, it.service, it.node
