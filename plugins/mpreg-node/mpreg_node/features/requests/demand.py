"""The demand of each service, for autoscalers: the calls that began at this node, and run or wait anywhere."""

from collections import Counter
from collections.abc import Iterable, Mapping

from mpreg_client.wire.parts import service_of
from mpreg_core.names import INTERNAL, PARTS
from mpreg_node.features.requests.request_state import PendingRequest

LABELLED_MAX = 1_000
"""Services with a series of their own. Callers choose the names, so those with the least demand are summed up."""


def demand_by_service(requests: Iterable[PendingRequest], others: Mapping[str, int], rest: str) -> dict[str, int]:
    """Count the requests, and add the `others`, which are the gateway's. `rest` names the sum beyond the bound."""
    counts = Counter(service_of(it.flow.service) for it in requests if it.previous is None and _is_call(it))
    counts.update(others)
    labelled = dict(counts.most_common(LABELLED_MAX))
    return {**labelled, rest: counts.total() - sum(labelled.values())}


def _is_call(pending: PendingRequest) -> bool:
    """A resumed stream counts. A poll for the parts of a call does not."""
    service = pending.flow.service
    return pending.envelope.credit > 0 if service.startswith(PARTS) else not service.startswith(INTERNAL)
