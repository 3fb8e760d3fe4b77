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
    proxied = [it.attempt for it in core.proxies.calls.values()]
    held.update(it.far.backend for it in proxied if it is not None and it.far is not None)
    leases = core.proxies.leases._leases.values()
    others = [it.attempt for it in (*leases, *core.attempts.open.values()) if it.attempt is not None]
    begun = [each for it in others for each in (it.near, it.far) if each is not None and each.in_flight]
    held.update(it for attempt in begun for it in (attempt.backend, attempt.subset))
    services = core.requests.locator.planner.breakers.services
    backends = [(name, it) for name, health in services.items() for it in health.backends.values()]
    far = core.proxies.parts.instances.services
    remote = [(name, it) for name, health in far.items() for it in health.backends.values()]
    remote += [(name, subset) for name, it in backends for subset in it.subsets.values()]
    found = [
        f"{name} counts {it.active} active and {it.streaming} streaming calls, and has {held[it]}"
        for name, it in backends + remote
        if it.active + it.streaming != held[it] or min(it.active, it.streaming, getattr(it, "quiet", 0)) < 0
    ]
    found += _misheard(core, [*(it for pending in core.requests.admission for it in pending.attempts), *begun])
    lent = Counter(it.limiter for it in leases if it.attempt is None)
    found += [f"{name} miscounts its lent slots" for name, it in backends if it.limiter.lent != lent[it.limiter]]
    holders = (
        *core.requests.admission,
        *core.attempts.open.values(),
        *(it.request for it in core.searches.open.values()),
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


def _misheard(core: Any, attempts: list[Any]) -> list[str]:
    """A balancer that observes calls has heard the start of each open attempt, and the end of each other one."""
    found = []
    for name, guard in core.balancers._runners.items():
        if hasattr(machine := getattr(guard, "_machine", None), "open"):
            calls = {it.observed.view for it in attempts if it.observed is not None and it.observed.guard is guard}
            if calls != machine.open.keys():
                found.append(f"the balancer of {name} knows {len(machine.open)} open calls, and there are {len(calls)}")
    return found
