"""Schedules the health checks of registrations, and turns their results into a status. The driver performs them.

`Cluster.check` runs as the check with the empty id. One failure of it makes an instance degraded, two in a row
unhealthy. Times have jitter, so that instances that registered together are not checked together.
"""

from collections.abc import Sequence
from typing import Literal, Protocol

from msgspec import Struct
from msgspec.structs import replace

from mpreg_core.api.clusters import CLUSTER_STATUSES, Cluster, ClusterStatus, HealthCheck
from mpreg_core.api.models import models_in, with_models
from mpreg_core.errors import InvalidInputError, NotFoundError
from mpreg_core.ids import ClusterId
from mpreg_core.names import INTERNAL
from mpreg_core.units import NS_PER_MS, NS_PER_S, ns
from mpreg_node.features.registry.health import ERROR_CHARACTERS_MAX, own_checks, unrated
from mpreg_node.kernel.actions import CheckHealth
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

FIRST_WITHIN_NS = NS_PER_S
TIMEOUT_S_MAX = 10.0
EXPIRED = "TTL expired"

OUTPUT_NS = 300 * NS_PER_S
"""While its status stays, a polled check's output is updated this often. It may differ each time, and wakes watches."""


class Store(Protocol):
    """The part of `RegistrationStore` that checks use."""

    def get(self, instance_id: ClusterId) -> Cluster: ...

    def heartbeat(self, instance_id: ClusterId) -> Cluster: ...

    def set_tags(self, instance_id: ClusterId, tags: dict[str, str]) -> Cluster: ...

    def record_check(self, instance: Cluster) -> None: ...

    def deregister(self, instance_id: ClusterId) -> None: ...


class Monitor(Struct):
    """The state of one check. `successes` and `failures` are consecutive. `poll` numbers the one in flight, or is 0."""

    check: HealthCheck
    successes: int
    failures: int
    poll: int = 0
    next_output_ns: int = 0
    expires_ms: int = 0


class HealthChecks:
    """The checks that this node runs, by instance and id."""

    def __init__(self, state: NodeState, registrations: Store) -> None:
        self._state = state
        self._registrations = registrations
        self._rng = state.stream("checks")
        self._monitors: dict[ClusterId, dict[str, Monitor]] = {}
        self._polls = 0
        self.due: TimerQueue[tuple[ClusterId, str, Literal["check", "deregister"]]] = TimerQueue(self.on_deadline)

    def watch(self, instance: Cluster) -> None:
        """Start the new and changed checks of an instance, and stop those that it has no longer."""
        name, monitors = instance.id, self._monitors.setdefault(instance.id, {})
        checks = {it.id: it for it in own_checks(instance) if not it.id.startswith(INTERNAL)}
        for key, monitor in list(monitors.items()):
            if key not in checks or _as_polled(instance, checks[key]) != monitor.check:
                self._stop(name, key)
        if instance.check:
            self._start(
                name,
                Monitor(_as_polled(instance, _as_check(instance)), 0, CLUSTER_STATUSES.index(unrated(instance).status)),
            )
        for key, it in checks.items():
            if key not in monitors:  # its first result counts at once
                self._start(
                    name, Monitor(_as_polled(instance, it), it.successes_before_healthy, it.failures_before_unhealthy)
                )
            self._time_deregistration(name, it)
        if not monitors:
            del self._monitors[name]

    def forget(self, instance_id: ClusterId) -> None:
        """Stop checking an instance."""
        for key in list(self._monitors.get(instance_id, ())):
            self._stop(instance_id, key)
        self._monitors.pop(instance_id, None)

    def _start(self, name: ClusterId, monitor: Monitor) -> None:
        self._monitors[name][monitor.check.id] = monitor
        if monitor.check.address:
            self._schedule(name, monitor, self._rng.randrange(FIRST_WITHIN_NS))
        self.renew(name, monitor.check.id)

    def _stop(self, name: ClusterId, key: str) -> None:
        del self._monitors[name][key]
        self.due.cancel((name, key, "check"))
        self.due.cancel((name, key, "deregister"))

    def _schedule(self, name: ClusterId, monitor: Monitor, in_ns: int) -> None:
        self.due.set((name, monitor.check.id, "check"), self._state.now_ns + in_ns)

    def _time_deregistration(self, name: ClusterId, check: HealthCheck) -> None:
        if check.status != "unhealthy" or check.deregister_after is None:
            self.due.cancel((name, check.id, "deregister"))
        elif (name, check.id, "deregister") not in self.due:
            self.due.set((name, check.id, "deregister"), self._state.now_ns + ns(check.deregister_after))

    def on_deadline(self) -> None:
        """Start the polls that are due, expire TTLs, and remove what was unhealthy for too long."""
        for name, key, timer in self.due.pop_due(self._state.now_ns):
            monitor = self._monitors[name][key]
            if timer == "deregister":
                self._registrations.deregister(name)
            elif monitor.check.address:
                self._poll(name, monitor)
            else:
                self._expire(name, monitor)

    def _current(self, name: ClusterId, key: str) -> HealthCheck:
        return next(it for it in own_checks(self._registrations.get(name)) if it.id == key)

    def _record(self, name: ClusterId, key: str, status: ClusterStatus | None, output: str) -> None:
        held, before = self._registrations.get(name), self._current(name, key)
        after = replace(before, status=status, output=output)
        self._time_deregistration(name, after)
        self._registrations.record_check(
            replace(held, checks=tuple(after if it is before else it for it in held.checks))
        )

    # checks with an address

    def _poll(self, name: ClusterId, monitor: Monitor) -> None:
        check = monitor.check
        if not check.id:
            self._state.actions.append(CheckHealth(name, check.address, ns(check.timeout)))
        elif not monitor.poll:  # its timeout may exceed its interval
            self._polls = monitor.poll = self._polls + 1
            last = replace(check, status=self._current(name, check.id).status)
            self._state.actions.append(CheckHealth(name, check.address, ns(check.timeout), last, monitor.poll))
        self._schedule(name, monitor, round(ns(check.interval) * self._rng.uniform(0.9, 1.1)))

    def on_checked(self, name: ClusterId, error: str) -> None:
        """Handle a result of `Cluster.check`; `error` is empty if it passed. The instance may be gone by now."""
        if (monitor := self._monitors.get(name, {}).get("")) is None:
            return
        status = self._count(monitor, "unhealthy" if error else "healthy")
        if not error:
            self._registrations.heartbeat(name)
        held = unrated(self._registrations.get(name))
        self._registrations.record_check(replace(held, status=status, check_error=error[:ERROR_CHARACTERS_MAX]))

    def on_polled(
        self, name: ClusterId, poll: int, result: ClusterStatus, output: str, models: Sequence[str] | None = None
    ) -> None:
        """Handle a result of one of `Cluster.checks`. That check may be gone or changed by now."""
        monitor = next((it for it in self._monitors.get(name, {}).values() if it.poll == poll), None)
        if monitor is None:
            return
        if models is not None and (failure := self._set_models(name, models)):
            result, output = "unhealthy", failure
        monitor.poll, status, now_ns = 0, self._count(monitor, result), self._state.now_ns
        before = self._current(name, monitor.check.id)
        if status is not None and (status != before.status or not before.output or now_ns >= monitor.next_output_ns):
            monitor.next_output_ns = now_ns + OUTPUT_NS
            self._record(name, before.id, status, output)

    def _set_models(self, name: ClusterId, models: Sequence[str]) -> str:
        """Tag an instance with the models that a check has found. Return why it cannot have them, or nothing."""
        tags = self._registrations.get(name).tags
        try:
            if sorted(models_in(tags)) != sorted(models):
                self._registrations.set_tags(name, with_models(tags, models))
        except InvalidInputError as error:
            return f"it lists too many models ({len(models)}): {error.message}"
        return ""

    def _count(self, monitor: Monitor, result: ClusterStatus) -> ClusterStatus | None:
        """Count a result. Return the status that it leads to, or None if it reaches no threshold."""
        check, has_failed = monitor.check, result == "unhealthy"
        self._state.count("mpreg_cluster_checks_total", outcome="failed" if has_failed else "passed")
        monitor.successes, monitor.failures = (0, monitor.failures + 1) if has_failed else (monitor.successes + 1, 0)
        if monitor.successes >= check.successes_before_healthy or monitor.failures >= check.failures_before_unhealthy:
            return result
        is_degraded = check.failures_before_degraded is not None and monitor.failures >= check.failures_before_degraded
        return "degraded" if is_degraded else None

    # checks that heartbeats update

    def report(self, name: ClusterId, key: str, status: ClusterStatus, output: str) -> None:
        """Set the result of a check, and restart its TTL. Raises `NotFoundError`, `InvalidInputError`."""
        monitors, where = self._monitors.get(name, {}), f"cluster {name}"
        if key not in monitors:
            known = ", ".join(filter(None, monitors)) or "none"
            raise NotFoundError(f"there is no check {key!r:.80} (known: {known:.200})", where=where)
        if monitors[key].check.address:
            raise InvalidInputError(f"expected a check with a TTL, got {key!r:.80}, which is polled", where=where)
        self.renew(name, key)
        self._record(name, key, status, output)

    def take_reports(self, guest: Cluster) -> None:
        """Apply the heartbeats that another hub received. A TTL that expired there may have been renewed here."""
        for check in guest.checks:
            if check.id in self._monitors.get(guest.id, ()) and not (check.address or check.output.startswith(EXPIRED)):
                self.report(guest.id, check.id, check.status or "unhealthy", check.output)

    def renew(self, name: ClusterId, key: str, until_ms: int | None = None) -> None:
        """Restart the TTL of a check, if it has one. It ends at `until_ms` of the wall clock at the latest."""
        monitor, now_ms = self._monitors.get(name, {}).get(key), self._state.wall_ms
        if monitor is None or monitor.check.ttl is None:
            return
        left_ns = ns(monitor.check.ttl)
        if until_ms is not None:
            left_ns = min(left_ns, max(0, until_ms - now_ms) * NS_PER_MS)
        monitor.expires_ms = now_ms + left_ns // NS_PER_MS
        self._schedule(name, monitor, left_ns)

    def expiries(self, name: ClusterId) -> dict[str, int]:
        """Return when each TTL of an instance ends, in ms of the wall clock."""
        return {key: it.expires_ms for key, it in self._monitors.get(name, {}).items() if it.check.ttl is not None}

    def _expire(self, name: ClusterId, monitor: Monitor) -> None:
        """After a pause of this node, heartbeats that wait in its sockets get a moment."""
        if self._state.woke_ns > 0 and (left_ns := self._state.woke_ns + FIRST_WITHIN_NS - self._state.now_ns) > 0:
            self._schedule(name, monitor, left_ns)
            return
        output = self._current(name, monitor.check.id).output
        if not output.startswith(EXPIRED):
            output = f"{EXPIRED} (last output before timeout follows): {output}" if output else EXPIRED
        self._record(name, monitor.check.id, "unhealthy", output)


def _as_polled(instance: Cluster, check: HealthCheck) -> HealthCheck:
    """A team's check must not follow a redirect to another team's application, which trusts the requests of nodes."""
    return replace(check.definition(), stays_at_address=check.stays_at_address or bool(instance.registrant))


def _as_check(instance: Cluster) -> HealthCheck:
    return HealthCheck(
        id="",
        address=instance.check,
        interval=instance.check_interval,
        timeout=min(instance.check_interval, TIMEOUT_S_MAX),
        failures_before_degraded=1,
        failures_before_unhealthy=2,
    )
