"""Picks backends for listeners that carry requests themselves, and feeds their outcomes to the circuit breakers.

It has no rules of its own. A pick is the first candidate that a request for the service would go to, if that is an HTTP
endpoint or a hub. `api/load_balancer.py` is the public interface.
"""

from collections.abc import Sequence
from typing import NamedTuple, TypeAlias

from msgspec import structs

from mpreg_client.wire.frames import RequestEnvelope
from mpreg_core.ids import NodeId
from mpreg_core.limits import HOPS_MAX
from mpreg_core.units import NS_PER_S
from mpreg_node.features.registry.directory import Directory
from mpreg_node.features.requests.attempt import Attempt
from mpreg_node.features.requests.breakers import Backend, Result
from mpreg_node.features.requests.frames import FlowKey, RequestFrame
from mpreg_node.features.requests.locator import Locator
from mpreg_node.features.requests.next_hop import next_hop
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import TimerQueue

PROBE_NS = 2 * NS_PER_S
"""Another node may never use its pick of a half-open backend. After this time, the backend gets another probe."""

NAMES_NS = NS_PER_S

RouteState: TypeAlias = RequestFrame
"""The route of a pick so far, for the next hub. It is opaque: hash it, compare it, or encode it with msgspec."""


class Pick(NamedTuple):
    """The backend `key` of a service: an `endpoint` registered here, or the next hub `to`, which gets `route`.

    `is_tracked`: the backend has a circuit breaker at this node.
    """

    service: str
    key: str
    is_tracked: bool
    endpoint: str = ""
    to: str = ""
    route: RouteState | None = None


class Picker(Feature):
    """Picks for this node's listeners (`begin`, `end`), and for those of other nodes (`pick`, `record`).

    `client` is the listener's name. Its requests are balanced as those of one client.
    """

    def __init__(self, state: NodeState, directory: Directory, locator: Locator) -> None:
        self._state = state
        self._directory = directory
        self._locator = locator
        self._breakers = self._locator.planner.breakers
        self._attempts: dict[int, Attempt] = {}
        self._number = 0
        self._probes: TimerQueue[Backend] = TimerQueue(self._release_probes)
        self._names: dict[str, str] = {}  # the services with capital letters, by their lower case
        self._names_version = self._names_due_ns = -1
        self.timed = (self._probes,)

    def begin(self, client: str, service: str, avoid: tuple[str, ...]) -> tuple[int, Pick] | str:
        """Start an attempt at the best backend that is not in `avoid`. Return its number, or why there is none."""
        state = self._state
        if state.draining and not avoid:
            return f"{state.id} is draining"
        found = self._first(FlowKey(self._spelled(service)), client, (state.id,), HOPS_MAX, avoid)
        if isinstance(found, str):
            return found
        pick, backend = found
        self._number += 1
        attempt = self._attempts[self._number] = Attempt(client, state.now_ns, backend)
        attempt.begin()
        return self._number, pick

    def end(self, client: str, number: int, result: Result | None, message: str, is_sample: bool) -> None:
        """End an attempt. Without a `result`, it says nothing about the backend. A retry is no unbiased sample."""
        self._attempts.pop(number).end(self._breakers, (self._state.id, client) if is_sample else None, result, message)

    def may_retry(self, service: str) -> bool:
        """Take one retry from the service's budget. A node that only has a default route has no budget to keep."""
        return self._breakers.may_retry(self._breakers.services.get(service))

    def pick(self, frame: RequestFrame, avoid: tuple[str, ...], count: int) -> list[Pick] | str:
        """Pick the backends for `count` requests that arrive here as `frame`, or return why there is none."""
        here = self._state.id
        if here in frame.path or frame.hops_left <= 0:
            return f"routing loop at {here}"
        flow, picks = structs.replace(frame.flow(), service=self._spelled(frame.service)), []
        for _ in range(count):
            found = self._first(flow, frame.client, (*frame.path, here), frame.hops_left - 1, avoid)
            if isinstance(found, str):
                return found
            pick, backend = found
            if backend is not None and backend.state == "half_open":
                backend.is_probed = True
                self._probes.set(backend, self._state.now_ns + PROBE_NS)
            picks.append(pick)
        return picks

    def record(self, client: str, origin: str, outcomes: Sequence[tuple[str, str, Result, str, int, bool]]) -> None:
        """Record the outcomes at `origin`: service, backend, result, message, duration in ns, is a sample."""
        for service, key, result, message, took_ns, is_sample in outcomes:
            backend = self._breakers.find(service, key)
            if backend is not None:
                caller = (origin, client) if is_sample else None
                self._breakers.record(backend, caller, self._state.now_ns - took_ns, result, message)

    def endpoint_of(self, service: str, key: str) -> str:
        """Return the endpoint of an instance that is registered here, or an empty string."""
        return next((local.endpoint for local in self._directory.instances.of(service) if local.key == key), "")

    def _first(
        self, flow: FlowKey, client: str, path: tuple[NodeId, ...], hops_left: int, tried: tuple[str, ...]
    ) -> tuple[Pick, Backend | None] | str:
        service, avoid, reason, has_others = flow.service, path + tried, "", False
        for candidate in self._locator.candidates(flow, (path[0], client)):
            if candidate.key in avoid:
                continue
            backend, local = candidate.backend, candidate.local
            if local is not None and local.endpoint.startswith(("http://", "https://")):
                return Pick(service, local.key, backend is not None, local.endpoint), backend
            is_remote = local is None and candidate.target is not None
            hop = next_hop(self._state, flow, candidate, frozenset(avoid)) if is_remote else None
            if isinstance(hop, str):
                reason = hop
            elif hop is None or hop.member.tier == "cluster":
                has_others = True
            else:
                to = hop.member.id
                route = RequestFrame.of(client, hop.flow, RequestEnvelope(b"", 0, client), path, hops_left=hops_left)
                return Pick(service, candidate.key or to, backend is not None, to=to, route=route), backend
        if has_others:
            return f"no healthy instance of {service!r} has an HTTP endpoint"
        return self._locator.why_not(flow, reason)

    def _spelled(self, service: str) -> str:
        """Return the registered spelling of a name. A host name has no case."""
        directory, now_ns = self._directory, self._state.now_ns
        if directory.version != self._names_version and now_ns >= self._names_due_ns:
            names = directory.services()
            self._names = {name.lower(): name for name in sorted(names) if name.lower() not in names}
            self._names_version, self._names_due_ns = directory.version, now_ns + NAMES_NS
        return self._names.get(service, service)

    def _release_probes(self) -> None:
        for backend in self._probes.pop_due(self._state.now_ns):
            backend.is_probed = False
