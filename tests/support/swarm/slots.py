"""Checks that a node's counts of calls in flight equal its open attempts, so that each slot is freed exactly once."""

from collections import Counter
from typing import Any

from mpreg_core.names import PARTS


def gauge(node: Any, service: str | None = None) -> float:
    """Return `mpreg_service_requests_in_flight` of a service, or of all."""
    return sum(
        value
        for (name, labels), value in node.counters().items()
        if name == "mpreg_service_requests_in_flight" and service in (None, dict(labels)["service"])
    )


def miscounts(node: Any) -> list[str]:
    """Describe each count that differs."""
    core, held = node._driver.core.itself, Counter()
    for pending in core.requests.admission:
        held.update(it for attempt in pending.attempts for it in (attempt.backend, attempt.subset))
    for claim in core.picker._claims.values():
        held.update(
            {
                claim.attempt.in_flight and claim.attempt.backend,
                claim.in_flight and claim.instance,
                claim.attempt.subset,
            }
        )
    services = core.requests.locator.planner.breakers.services
    backends = [(name, it) for name, health in services.items() for it in health.backends.values()]
    remote = [(name, it) for name, instances in core.picker._remote._services.items() for it in instances.values()]
    remote += [(name, subset) for name, it in backends for subset in it.subsets.values()]
    found = [
        f"{name} counts {it.active} active and {it.streaming} streaming calls, and has {held[it]}"
        for name, it in backends + remote
        if it.active + it.streaming != held[it] or min(it.active, it.streaming, getattr(it, "quiet", 0)) < 0
    ]
    holders = (
        *core.requests.admission,
        *core.picker._claims.values(),
        *(it.request for it in core.searches._searches.values()),
    )
    waiting = {it.waiter for it in holders}
    for name, queue in core.requests.locator.planner.breakers.queues.services.items():
        queued = list(queue.waiters.in_order())
        counts = Counter(it.wait.limiters[0] for it in queued)
        if queue.length != len(queued) or not waiting.issuperset(queued):
            found.append(
                f"the queue of {name} counts {queue.length} requests, and has {len(waiting & {*queued})} open ones"
            )
        if any(it.limiter.waiting != counts[it.limiter] for service, it in backends + remote if service == name):
            found.append(f"a backend of {name} miscounts its waiting requests")
    local = sum(held[it] + it.reported for name, it in backends if it.windows and not name.startswith(PARTS))
    return found if gauge(node) == local else [*found, f"the gauge is {gauge(node)} with {local} open calls"]
