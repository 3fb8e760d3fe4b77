"""The finding of a service whose instances at this node fail most of their requests.

No circuit breaker opens if all instances fail alike, and their checks may well pass.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from mpreg_core import PARTS
from mpreg_node.features.operations.finding import Finding
from mpreg_node.features.operations.kinds import finding_of
from mpreg_node.features.spec import FeatureContext

REQUESTS_MIN, SHARE_MIN = 20, 0.5
"""Thresholds of the finding: the minimum number of requests in the last 30 to 60 s, and the share that failed."""

JUDGED_MAX = 200
"""Services that are evaluated in one round. More take turns."""


class FailingServices:
    """Evaluates only the services that had a recent error or are already reported."""

    def __init__(self, context: FeatureContext) -> None:
        self._state = context.state
        self._breakers = context.requests.locator.planner.breakers
        self._waiting: list[str] = []
        self._found: dict[str, Finding] = {}
        self.instances: dict[str, int] = {}
        """The number of instances that fail all their requests, for each service of which none here works."""

    def look(self) -> Iterable[Finding]:
        """The findings as of now."""
        if not self._waiting:
            suspects = dict.fromkeys((*self._found, *self._breakers.failing()))
            self._waiting = [name for name in suspects if not name.startswith(PARTS)]
        turn, self._waiting = self._waiting[:JUDGED_MAX], self._waiting[JUDGED_MAX:]
        for service in turn:
            self.instances.pop(service, None)
            held, found = self._found.pop(service, None), self._judge(service)
            if found is not None:
                self._found[service] = replace(found, since_ms=(held or found).since_ms)
        return self._found.values()

    def _judge(self, service: str) -> Finding | None:
        """Ejected instances have their own finding. Errors that successes have made up for since are not reported."""
        health, state = self._breakers.services.get(service), self._state
        if health is None:
            return None
        scored = {backend for caller in health.failing.values() for backend, it in caller.evidence.items() if it.score}
        requests, errors, goes_on = 0, 0.0, False
        failures: dict[str, str] = {}
        is_working = False
        for backend in health.backends.values():
            traffic = backend.traffic(state.now_ns)
            if traffic.rate and not backend.is_ejected:
                count = sum(count for _, count in traffic.latencies)
                requests += count
                errors += count * traffic.error_rate / traffic.rate
                goes_on = goes_on or backend in scored
                if why := backend.why_failing(state.now_ns):
                    failures[backend.name] = why
                is_working = is_working or (not why and traffic.rate > traffic.error_rate)
        if failures and not is_working:
            self.instances[service] = len(failures)
        if goes_on and requests >= REQUESTS_MIN and errors > SHARE_MIN * requests:
            share, why = f"{100 * errors / requests:.0f} % of", ""
        elif service in self.instances:
            share, why = "all", f": {': '.join(min(failures.items()))}"
        else:
            return None
        return finding_of("service_failing", service, state.wall_ms, share=share, at=state.id, why=why)
