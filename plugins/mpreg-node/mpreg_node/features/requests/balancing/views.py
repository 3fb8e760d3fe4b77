"""Requests and backends as balancers see them. The views copy nothing, so a balancer pays only for what it reads."""

from collections.abc import Callable, Mapping
from operator import attrgetter
from types import MappingProxyType
from typing import Protocol

from msgspec import Struct

from mpreg_client.wire.frames import RequestEnvelope
from mpreg_client.wire.parts import service_of
from mpreg_core.api.affinity import HEADER, Affinity
from mpreg_core.api.headers import NO_HEADERS, decode_headers
from mpreg_core.contracts.balancer import CandidateState
from mpreg_core.errors import InvalidInputError
from mpreg_core.ids import NodeId, Region
from mpreg_core.units import NS_PER_MS
from mpreg_node.features.requests.capacity.adaptive_limit import UNLIMITED
from mpreg_node.features.requests.capacity.subset_loads import SubsetLoad
from mpreg_node.features.requests.health.breakers import Backend
from mpreg_node.features.requests.lifecycle.frames import FlowKey


class Routed(Protocol):
    """The fields of a `PendingRequest` that routing reads."""

    id: str
    flow: FlowKey
    envelope: RequestEnvelope
    path: tuple[NodeId, ...]
    started_ns: int
    deadline_ns: int
    queued_ms: int
    size: int


class RequestView(Struct, frozen=True, eq=False):
    """Implements `BalancerRequest`."""

    _request: Routed
    _expected_wait_ns: Callable[[], float] = float

    id = property(attrgetter("_request.id"))
    key = property(attrgetter("_request.flow.key"))
    priority = property(attrgetter("_request.envelope.priority"))
    deadline_ns = property(attrgetter("_request.deadline_ns"))

    @property
    def caller(self) -> str:
        identity = self._request.envelope.identity
        return "" if identity is None else identity.subject

    @property
    def size(self) -> int:
        return self._request.size or len(self._request.envelope.payload)

    @property
    def affinity(self) -> Affinity | None:
        try:
            return Affinity.parse(text) if (text := self.headers.get(HEADER)) else None
        except InvalidInputError:
            return None

    @property
    def service(self) -> str:
        return service_of(self._request.flow.service)

    @property
    def tags(self) -> Mapping[str, str]:
        selection = self._request.flow.selection
        return {} if selection is None else dict(selection.tags)

    @property
    def headers(self) -> Mapping[str, str]:
        try:
            return decode_headers(self._request.envelope.headers)
        except InvalidInputError:  # the instance refuses the request; a balancer must not fail for it
            return NO_HEADERS

    @property
    def since_ns(self) -> int:
        return self._request.started_ns - self._request.queued_ms * NS_PER_MS

    @property
    def expected_wait_ns(self) -> float:
        return self._expected_wait_ns()


class CandidateView(Struct, frozen=True, eq=False):
    """Implements `BalancerCandidate`. One without `_slots` has no room for the request at hand."""

    _backend: Backend
    region: Region
    zone: str
    level: int
    rtt_ns: float
    _tags: Mapping[str, str]
    _load: Callable[[], Mapping[str, float]]
    capacity: float
    weight: float
    ramp: float
    share: float
    _slots: Backend | SubsetLoad | None

    id = property(attrgetter("_backend.name"))
    in_flight = property(attrgetter("_backend.load"))
    unanswered = property(attrgetter("_backend.active"))
    waiting = property(attrgetter("_backend.limiter.waiting"))
    latency_ns = property(attrgetter("_backend.latency_ns"))
    progress_ns = property(attrgetter("_backend.progress_ns"))

    @property
    def latencies_ns(self) -> tuple[int, ...]:
        """A copy, so that no balancer can change the backend's own."""
        return tuple(self._backend.latencies_ns)

    def __repr__(self) -> str:
        return f"<candidate {self.id} in {self.region}: {self.state}, {self.in_flight} in flight>"

    @property
    def state(self) -> CandidateState:
        if (slots := self._slots) is (backend := self._backend) and backend.active < backend.room:
            return "free"
        if slots is None or not slots.limiter.has_room:
            return "full"
        return "congested" if backend.limiter.is_congested else "free"

    @property
    def tags(self) -> Mapping[str, str]:
        return MappingProxyType(self._tags)

    @property
    def load(self) -> Mapping[str, float]:
        return MappingProxyType(self._load())

    @property
    def limit(self) -> int | None:
        return None if (limit := self._backend.limiter.limit) == UNLIMITED else limit

    @property
    def has_erred(self) -> bool:
        return self._backend.service.has_erred(self._backend)


class SoleView(CandidateView, frozen=True, eq=False):
    """A candidate that the node has picked, and shows to a balancer alone. The node sees to its room itself."""

    @property
    def state(self) -> CandidateState:
        return "free"
