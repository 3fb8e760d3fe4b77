"""Samples how many calls of each service run and wait at this node, for the dashboard's charts."""

from itertools import islice

from mpreg_core.limits import CALL_GROUPS_MAX
from mpreg_node.features.requests.lifecycle.demand import Backlog, backlogs
from mpreg_node.features.spec import FeatureContext
from mpreg_node.kernel.call_counts import Load

SAMPLES_PER_STEP = 3


def sample_loads(context: FeatureContext) -> None:
    """Add a sample of the busy services to the current step."""
    state, breakers = context.state, context.requests.locator.planner.breakers
    state.calls.advance(state.now_ns, state.wall_offset_ns)
    samples = state.calls.steps[state.calls.number].loads
    if len(samples) < SAMPLES_PER_STEP:
        waiting = backlogs(state.now_ns, breakers.queues, context.requests.admission, context.searches.polling())
        busy = (name for name, it in breakers.services.items() if any(each.in_flight for each in it.backends.values()))
        names = (*waiting, *islice(busy, CALL_GROUPS_MAX))
        samples.append({name: load_of(context, name, waiting.get(name, Backlog()).waiting) for name in names})


def load_of(context: FeatureContext, service: str, waiting: int = 0) -> Load:
    """Return the sum of the local instances of a service."""
    running, limits = 0, []
    for local in context.directory.instances.of(service):
        backend = context.requests.locator.planner.breakers.find(service, local.key)
        running += 0 if backend is None else backend.in_flight
        if local.takes_requests:
            declared = min(filter(None, (local.concurrency, local.streams)), default=0)
            limits.append(declared if backend is None else backend.limiter.concurrency().limit or 0)
    return Load(running, waiting, sum(limits) if all(limits) else None)
