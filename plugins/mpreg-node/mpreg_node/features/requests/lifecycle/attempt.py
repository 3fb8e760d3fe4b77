"""The life of an attempt: the locator picks a candidate, the attempt begins, and it ends once, with a result.

Attempts at a handler, a client, a next hop, a shortcut and a proxy's upstream all count here.
"""

from typing import Protocol

from msgspec import Struct

from mpreg_client.wire.parts import INTERRUPTED
from mpreg_client.wire.reasons import Reason
from mpreg_client.wire.retries import FAULTS
from mpreg_core.ids import NodeId, PoolId
from mpreg_core.names import Endpoint
from mpreg_node.features.requests.balancing.calls import ObservedCall
from mpreg_node.features.requests.capacity.limiter import Limiter
from mpreg_node.features.requests.capacity.subset_loads import SubsetLoad
from mpreg_node.features.requests.health.breakers import Backend, Caller, Judge, Result
from mpreg_node.features.requests.lifecycle.frames import ReplyFrame
from mpreg_node.features.requests.routing.shortcuts import HubFlow, HubUpstream
from mpreg_node.features.requests.streams.open_attempts import OpenAttempt

HERE: NodeId = ""
"""Value of `Attempt.to` for a local instance."""


class ConnectedClient(Protocol):
    """A client's session, as requests use it.

    `requests` maps the numbers of its requests in flight to their ids. `calls` has the ids of those that it serves.
    """

    source: Endpoint
    requests: dict[int, str]
    calls: dict[str, None]
    is_closed: bool
    caller: tuple[str, str]


class Attempt(Struct):
    """One attempt of the request `id`."""

    id: str
    sent_ns: int
    backend: Backend | None = None
    """Tracks the health of the destination."""
    instance: str = ""
    """The id of the local client or application. Empty for this node's own handler."""
    client: ConnectedClient | None = None
    budget_ms: int = 0
    """The time that the request had when it reached this node. 0 if the limiter is not to learn from it."""
    to: NodeId = HERE
    pool: PoolId = ""
    """The pool whose router chose the next hop `to`."""
    endpoint: Endpoint | None = None
    """Set if `to` may be in none of this node's pools."""
    shortcut: tuple[HubFlow, HubUpstream] | None = None
    expires_ns: int = 0
    """The per-try deadline of a probe, or 0."""
    in_flight: int = 0
    """The attempts at the backend when this one began, itself included."""
    is_accepted: bool = False
    """True once the instance has sent a part."""
    opened: OpenAttempt | None = None
    """From then on, this keeps the accounts of the backend."""
    subset: SubsetLoad | None = None
    is_late: bool = False
    """True if its caller has left because its time was up."""
    observed: ObservedCall | None = None

    @property
    def limiter(self) -> Limiter | None:
        """The one that learns of a refusal."""
        return None if self.backend is None else (self.subset or self.backend).limiter

    def begin(self) -> None:
        """Count the attempt as in flight."""
        backend = self.backend
        if backend is not None:
            if not backend.active:
                backend.progress_ns = self.sent_ns
            self.in_flight = backend.active = backend.active + 1
            if backend.state == "half_open":
                backend.is_probed = True
        if self.client is not None:
            self.client.calls[self.id] = None
        elif self.shortcut is not None:
            self.shortcut[1].acquire(0)
        elif self.subset is not None:
            self.subset.active += 1

    def end(self, judge: Judge, sample: Caller | None, result: Result | None, message: str = "") -> None:
        """Undo `begin`, and record the `result`. None says nothing about the backend.

        `sample` is the caller, unless the request named the backend or has failed at another one.
        """
        backend = self.backend
        if self.opened is not None:
            self.opened.end(result, message)
        elif backend is not None:
            if result is not None:
                judge.record(backend, sample, self.sent_ns, result, message)
            backend.active -= 1
            limiter = backend.limiter
            if limiter.state.now_ns >= limiter.sample_ns:
                is_sample = self.budget_ms > 0 and result not in (None, "refused")
                limiter.on_end(
                    self.sent_ns,
                    self.budget_ms,
                    self.in_flight,
                    is_sample=is_sample,
                    is_late=result == "timeout" or self.is_late,
                    is_ok=result == "ok",
                )
            if backend.is_probed and self.sent_ns >= backend.changed_ns:
                backend.is_probed = False
        if self.client is not None:
            del self.client.calls[self.id]
        elif self.shortcut is not None:
            self.shortcut[1].release(self.is_accepted)
        elif self.subset is not None:
            self.subset.end(self.sent_ns, is_ok=result == "ok")
        if self.observed is not None:
            self.observed.end(result, self.sent_ns)

    def limit_probe(self, deadline_ns: int) -> None:
        """Give the probe of a half-open backend half of the time left, if another backend needs under a quarter."""
        if self.backend is not None and self.backend.state == "half_open":
            left_ns, backends = deadline_ns - self.sent_ns, self.backend.service.backends.values()
            if any(0 < it.latency_ns < left_ns / 4 for it in backends if not it.is_ejected):
                self.expires_ns = self.sent_ns + left_ns // 2

    def result_of(self, error: ReplyFrame) -> Result | None:
        """Return what an error reply says about the backend. Most refusals say nothing."""
        if error.code == INTERRUPTED.code:
            return "abandoned" if self.is_accepted else None
        if not (code := error.effective_code):
            return "declared"
        if code not in FAULTS:
            return "rejected" if error.delivered else None
        if error.delivered:
            return "timeout" if error.code == "timeout" else "error"
        if error.code == "unavailable" and error.reason is not Reason.DRAINING:
            return "refused" if self.is_to_application else "error"
        return None

    @property
    def is_to_application(self) -> bool:
        """True if the request is posted to the endpoint of a registered application."""
        return bool(self.instance) and self.client is None
