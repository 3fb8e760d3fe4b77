"""Plain inputs for the tests of a balancer. Each field has a default, so a test names only what matters to it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from random import Random

from mpreg_core import NS_PER_S, Affinity, BalancerContext, CandidateState, Region


@dataclass(eq=False)
class FakeCandidate:
    """Implements `BalancerCandidate`. By default, it is an idle instance at this node."""

    id: str
    region: Region = "here"
    zone: str = ""
    level: int = 0
    rtt_ns: float = 0.0
    tags: Mapping[str, str] = field(default_factory=dict)
    load: Mapping[str, float] = field(default_factory=dict)
    capacity: float = 1.0
    weight: float = 1.0
    ramp: float = 1.0
    share: float = 1.0
    state: CandidateState = "free"
    limit: int | None = None
    in_flight: int = 0
    unanswered: int = 0
    waiting: int = 0
    latency_ns: float = 0.0
    latencies_ns: Sequence[int] = ()
    progress_ns: int = 0
    has_erred: bool = False


@dataclass(eq=False)
class FakeRequest:
    """Implements `BalancerRequest`. By default, it arrives at time 0 without a key."""

    service: str = "service"
    key: int = 0
    tags: Mapping[str, str] = field(default_factory=dict)
    priority: int = 0
    headers: Mapping[str, str] = field(default_factory=dict)
    since_ns: int = 0
    deadline_ns: int = 30 * NS_PER_S
    expected_wait_ns: float = 0.0
    id: str = "request"
    caller: str = ""
    size: int = 0
    affinity: Affinity | None = None


@dataclass(eq=False)
class FakeCall:
    """Implements `BalancerCall`."""

    request: FakeRequest
    candidate_id: str
    started_ns: int = 0


def balancer_context(seed: int = 1, *, service: str = "service", region: Region = "here") -> BalancerContext:
    """Return a context for `BalancerSpec.create`, at time 0."""
    return BalancerContext(service=service, node="hub", region=region, rng=Random(seed), now_ns=0)
