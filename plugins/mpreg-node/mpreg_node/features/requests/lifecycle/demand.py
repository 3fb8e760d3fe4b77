"""The demand of each service, and its backlog. Both are counted when they are read, at no cost to a request.

The demand is for autoscalers: the calls that began at this node, and run or wait anywhere. The backlog is for the
catalog: the calls that wait at this node, wherever they began.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from mpreg_client.wire.parts import service_of
from mpreg_core.limits import NAME_CHARACTERS_MAX
from mpreg_core.names import INTERNAL, PARTS
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.overload_counts import SERVICES_MAX
from mpreg_node.features.requests.capacity.service_queue import ServiceQueues
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest

LABELLED_MAX = 1_000
"""Services with a series of their own. Callers choose the names, so those with the least demand are summed up."""


class Backlog(NamedTuple):
    """The number of calls that wait, and their mean wait so far."""

    waiting: int = 0
    waited_ms: int = 0


def backlogs(
    now_ns: int, queues: ServiceQueues, requests: Iterable[PendingRequest], polling: Iterable[PendingRequest]
) -> dict[str, Backlog]:
    """Return the `SERVICES_MAX` longest. Callers choose the names, so those that fit no report are skipped."""
    busy = ((service, queue) for service, queue in queues.services.items() if queue.length)
    waits = [(service, it.since_ns) for service, queue in busy for it in queue.waiters.in_order()]
    waits += ((it.flow.service, it.started_ns) for it in requests if it.state == "held")
    waits += ((it.flow.service, it.started_ns) for it in polling)
    counts, waited_ns = Counter[str](), Counter[str]()
    for name, since_ns in waits:
        if not name.startswith((INTERNAL, PARTS)) and len(service := service_of(name)) <= NAME_CHARACTERS_MAX:
            counts[service] += 1
            waited_ns[service] += now_ns - since_ns
    longest = counts.most_common(SERVICES_MAX)
    return {service: Backlog(count, waited_ns[service] // count // NS_PER_MS) for service, count in longest}


def demand_by_service(requests: Iterable[PendingRequest], others: Mapping[str, int], rest: str) -> dict[str, int]:
    """Count the requests, and add the `others` of `InstanceSearch`. `rest` names the sum beyond the bound."""
    counts = Counter(service_of(it.flow.service) for it in requests if it.previous is None and _is_call(it))
    counts.update(others)
    labelled = dict(counts.most_common(LABELLED_MAX))
    return {**labelled, rest: counts.total() - sum(labelled.values())}


def _is_call(pending: PendingRequest) -> bool:
    """A resumed stream counts. A poll for the parts of a call does not."""
    service = pending.flow.service
    return pending.envelope.credit > 0 if service.startswith(PARTS) else not service.startswith(INTERNAL)
