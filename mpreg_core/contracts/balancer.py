"""Balancers: which instance of a service gets a request, and which waiting request goes first.

Each node on a request's path chooses among its own instances and the nodes that lead to others. It has one balancer
for each service that is in use. A balancer is a pure machine without messages or timers: it gets the time as `now_ns`,
takes all randomness from `context.rng`, and never blocks.

The node keeps health, grants, tags, splits, the failover policy, deadlines and limits. So a balancer can make a request
slow, but it cannot send it where it may not go. One that raises is replaced by the default, unless the
service's policy requires it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random
from typing import Literal, Protocol

from mpreg_core.api.affinity import Affinity
from mpreg_core.ids import NodeId, Region

CandidateState = Literal["free", "congested", "full"]
"""`full`: it is at its limit. `congested`: it takes the request, but has more slow calls than it is known to run."""

CallOutcome = Literal["ok", "rejected", "error", "timeout", "cancelled", "unserved"]
"""`rejected`: the instance blames the request. `cancelled`: its caller has left, or its stream takes another path. A
stream that its caller closes after an item may be `ok`. `unserved`: it has no result, as when the candidate has sent
the request back as full, or the way to it has broken."""


@dataclass(frozen=True, slots=True)
class Refusal:
    """A result of `choose`, if the spec says `may_refuse`. The caller gets `forbidden`, with this `reason`.

    One that `is_temporary` says that no suitable instance is there now. The request may then wait for one, for
    1 s or by `wait_for_ready`, and fails as `no_route`.
    """

    reason: str
    is_temporary: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerContext:
    """The service that a balancer works for, the node that runs it, and the balancer's own random numbers."""

    service: str
    node: NodeId
    region: Region
    rng: Random
    now_ns: int


class BalancerRequest(Protocol):
    """A request, a stream, or an HTTP request at the gateway. It is read-only, and valid during one call."""

    @property
    def id(self) -> str:
        """Unique at this node, and the same whenever the balancer is asked or told about this request."""

    @property
    def caller(self) -> str:
        """The subject of its caller's token or certificate, as the first node verified it. Else an empty string."""

    @property
    def size(self) -> int:
        """The bytes of its payload, or at the gateway its `Content-Length`. A body of unknown length adds nothing."""

    @property
    def affinity(self) -> Affinity | None:
        """The prefixes of its prompt, if its caller has sent them. Each read parses them anew."""

    @property
    def service(self) -> str:
        """The name of its service."""

    @property
    def key(self) -> int:
        """The hash of its sticky key, or 0."""

    @property
    def tags(self) -> Mapping[str, str]:
        """The tags that it asks for. All candidates have them."""

    @property
    def priority(self) -> int:
        """0 is the default, and a higher one is more important."""

    @property
    def headers(self) -> Mapping[str, str]:
        """Its headers, with names in lower case. Of an HTTP request: `X-Mpreg-Header-*`, and the `http_headers`."""

    @property
    def since_ns(self) -> int:
        """When it began to look for an instance."""

    @property
    def deadline_ns(self) -> int:
        """When its caller stops waiting."""

    @property
    def expected_wait_ns(self) -> float:
        """How long a new request would wait for a full candidate. 0 if that is unknown, or it waits already."""


class BalancerCandidate(Protocol):
    """A healthy instance at this node, or the instances of one region behind another node. It is read-only.

    The counts are those of this node's calls, and change while the object stays the same.
    """

    @property
    def id(self) -> str:
        """The id of the instance, or of the other node."""

    @property
    def region(self) -> Region:
        """The region of its instances."""

    @property
    def zone(self) -> str:
        """Their zone, if it has one and that matters to the caller."""

    @property
    def level(self) -> int:
        """Lower is nearer: the caller's zone, the rest of its region, then other regions by round trip."""

    @property
    def rtt_ns(self) -> float:
        """The round trip from this node: 0 for its own instances, and infinite if it is unknown.

        It counts twice if a gateway's request must first claim a slot of `streams` at a far hub.
        """

    @property
    def tags(self) -> Mapping[str, str]:
        """The tags that all its instances have."""

    @property
    def load(self) -> Mapping[str, float]:
        """The numbers that its instances report, as their means. That of an application's heartbeat is `load`."""

    @property
    def capacity(self) -> float:
        """The registered capacity of its instances."""

    @property
    def weight(self) -> float:
        """The part of the capacity that is available. It is above 0."""

    @property
    def ramp(self) -> float:
        """The fraction of its weight that slow start leaves it."""

    @property
    def share(self) -> float:
        """The fraction of all requests that locality, weights and slow start give it. 0 if nearer ones are healthy."""

    @property
    def state(self) -> CandidateState:
        """Whether it has room for this request."""

    @property
    def limit(self) -> int | None:
        """The most calls that an instance at this node takes at once, if it has a limit."""

    @property
    def in_flight(self) -> int:
        """Its open calls. Of the streams that have gone quiet, only a few count."""

    @property
    def unanswered(self) -> int:
        """Those that have no reply or first item yet."""

    @property
    def waiting(self) -> int:
        """The other requests that wait for it."""

    @property
    def latency_ns(self) -> float:
        """The moving average of the time to a reply or first item, with the round trip. 0 before the first one."""

    @property
    def latencies_ns(self) -> Sequence[int]:
        """Those times for its last successes, at most 64, the oldest first."""

    @property
    def progress_ns(self) -> int:
        """When it last answered, or got a call while it had none."""

    @property
    def has_erred(self) -> bool:
        """True if its last call ended with an error. One that fails fast looks idle."""


class Balancer(Protocol):
    """The balancer of one service at one node. `choose` runs for every request, so microseconds matter."""

    def choose(
        self, now_ns: int, request: BalancerRequest, candidates: Sequence[BalancerCandidate]
    ) -> BalancerCandidate | Refusal | None:
        """Return one of the `candidates`, None to let the request wait, or a `Refusal`.

        They are never empty, and are sorted by `level`. For a request with a key, each level is in that key's order of
        preference, which all nodes agree on. If the choice is full, the request waits for it.

        The node may ask about a request several times: again when a slot frees, and every 25 ms while one is free.
        It need not ask while all candidates are full. So a choice is no call yet: `CallObserver` tells of those.
        """

    def rank(self, now_ns: int, request: BalancerRequest) -> float:
        """Return the place of a request that must wait. The lowest goes first, and the highest is refused first.

        Among equal ranks, connections take turns, and the requests of each keep their order. The node may ask several
        times, and uses the rank from when the request begins to wait.
        """


class BalancerCall(Protocol):
    """One attempt of a request at a candidate. It is the same object until its end, so it can be the key of a dict.

    Its `request` is valid for as long.
    """

    @property
    def request(self) -> BalancerRequest:
        """Its request. That has a further call if it is sent back, retried or hedged."""

    @property
    def candidate_id(self) -> str:
        """The `id` of its candidate. That need not be the balancer's choice: the node also probes ejected ones."""

    @property
    def started_ns(self) -> int:
        """When it started."""


class CallObserver(Protocol):
    """The further methods of a balancer whose spec says `observes_calls`. It needs only those that it uses.

    For each call that this node starts at a candidate, it gets one `on_start`, at most one `on_first_item`, and one
    `on_end`, in that order. It hears nothing of the calls from before it was created.
    """

    def on_start(self, now_ns: int, call: BalancerCall) -> None:
        """The node has sent a request to a candidate."""

    def on_first_item(self, now_ns: int, call: BalancerCall, latency_ns: int) -> None:
        """A call has its successful reply, its first item, or the first bytes of a response's body.

        `latency_ns` includes one round trip to the candidate. It may include a wait there. Another node's gateway
        reports it, so if that report is lost, even a successful call ends without this.
        """

    def on_end(self, now_ns: int, call: BalancerCall, outcome: CallOutcome) -> None:
        """A call has ended, and its slot is free."""
