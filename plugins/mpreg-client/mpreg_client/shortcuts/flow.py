"""A flow: the requests of one caller for one service, and their upstreams while they take a shortcut.

The tree says which hub gets which share of the flow. The flow repeats that split, and judges nothing itself: if an
upstream refuses a request, keeps failing, is slow or rejects more than its peers, the flow returns to the tree. There
the circuit breakers see all of its requests, and decide as they do for any other.
"""

from bisect import bisect_right
from collections.abc import Hashable, Sequence
from itertools import accumulate

from mpreg_client.shortcuts.keepalive import Keepalive
from mpreg_client.wire.parts import INTERRUPTED
from mpreg_client.wire.retries import FAULTS, is_refusal
from mpreg_core.backoff import Backoff
from mpreg_core.units import NS_PER_MS, NS_PER_S

REVIEW_NS = NS_PER_S
STEADY_PER_S = 5
"""A flow with this many requests a second is steady. Its route is resolved again after each `REVIEW_NS`."""

LEASE_NS = 5 * NS_PER_S
"""A flow keeps its upstreams for this long if the tree does not respond."""

SCORE_TO_SUSPEND, SCORE_OF_SUCCESS, SCORE_OF_TIMEOUT = 4.0, -0.5, 2.0
"""An error adds 1 to the score of its upstream (a CUSUM test)."""

SLOW_TIMES, SLOW_MARGIN_NS, SLOW_FOR_NS = 3, 5 * NS_PER_MS, 500 * NS_PER_MS
"""A reply is slow if it takes `SLOW_TIMES` the peers' latency plus the margin. An outlier is slow for `SLOW_FOR_NS`.

Latencies do not include the path's round trip, which would hide the difference between far instances.
"""

STALLED_NS = 250 * NS_PER_MS
"""Margin over a peer's latency after which an upstream without any reply is an outlier."""

REJECTIONS_MIN, REJECTION_GAP, Z_SCORE_MIN, COMPARED_MAX = 8, 0.25, 5, 64
"""An upstream with so many rejections is an outlier if their rate is `REJECTION_GAP` above that of its peers, and
passes a two-proportion z-test. The counts restart at a rejection after `COMPARED_MAX` replies.
"""

SUSPEND_NS = Backoff(2 * NS_PER_S, 30 * NS_PER_S)

LATENCY_SMOOTHING = 0.125
GOLDEN = 0.6180339887498949

BUSIER = 2
"""An upstream loses its turn if it has more than this many times the weighted requests in flight of another.

If it also takes this many times as long, as a cold instance does, the bound is the inverse ratio of the latencies.
"""


class Upstream[PathT: Keepalive, ScopeT: Hashable]:
    """A hub that gets a `share` of a flow over a `path`. `scope` narrows a request to the instances meant there.

    Upstreams of one `region` are `peers`. `slow_ns` is the time of the first of a run of slow replies, else 0.
    `progress_ns` is that of the last reply, or of the first request after an idle period. `rejections` are those of its
    `replies` that blame the request. Calls are `active` until their reply, or until they are accepted and `streaming`.
    """

    def __init__(self, hub: str, region: str, share: float, path: PathT, scope: ScopeT) -> None:
        self.hub, self.region, self.share, self.path, self.scope = hub, region, share, path, scope
        self.peers: list[Upstream[PathT, ScopeT]] = []
        self.active = self.streaming = self.slow_ns = self.progress_ns = self.replies = self.rejections = 0
        self.latency_ns = self.score = 0.0

    def acquire(self, size: int) -> None:
        """Count a request in flight, with so many payload bytes."""
        self.path.carry(size)
        self.active += 1
        self.path.active += 1

    def on_accepted(self, now_ns: int) -> None:
        """Note that a call goes on as a stream."""
        self.active, self.streaming, self.progress_ns = self.active - 1, self.streaming + 1, now_ns

    def release(self, is_accepted: bool = False) -> None:
        """Undo `acquire`."""
        if is_accepted:
            self.streaming -= 1
        else:
            self.active -= 1
        self.path.active -= 1


class Flow[PathT: Keepalive, ScopeT: Hashable]:
    """Without `upstreams`, the tree carries the flow, and `reason` says why.

    `has_others` is true if the tree has more than one destination for the flow, so that a retry may find another one.
    """

    def __init__(self, now_ns: int) -> None:
        self.upstreams: Sequence[Upstream[PathT, ScopeT]] = ()
        self.reason = "its traffic is not steady yet"
        self.has_others = False
        self.review_ns = now_ns + REVIEW_NS
        self.until_ns = self.resume_ns = 0
        self._counted_ns = now_ns
        self._requests = self._suspensions = 0
        self._bounds: list[float] = []
        self._turn = 0.0

    def pick(self, now_ns: int) -> Upstream[PathT, ScopeT] | None:
        """Count a request, and return its upstream. None means the tree."""
        self._requests += 1
        upstreams = self.upstreams
        if not upstreams or now_ns >= self.until_ns:
            return None
        if not self._bounds:
            return upstreams[0]
        self._turn = turn = (self._turn + GOLDEN) % 1
        upstream = upstreams[bisect_right(self._bounds, turn)]
        if not upstream.active:
            upstream.progress_ns = now_ns
        if (load := upstream.active + upstream.streaming) > 1 and upstream.peers:
            other = upstream.peers[int(turn * 1e6) % len(upstream.peers)]
            if upstream.active > 1 and _is_stalled(upstream, other):
                self._suspend(upstream, now_ns, "get no reply")
                return None
            is_slower = other.latency_ns and upstream.latency_ns > BUSIER * other.latency_ns + SLOW_MARGIN_NS
            margin = other.latency_ns / upstream.latency_ns if is_slower else BUSIER
            if load / upstream.share > margin * (
                other.active + other.streaming + 1
            ) / other.share and not _rejects_more(other, upstream.rejections, upstream.replies):
                other.progress_ns = other.progress_ns if other.active else now_ns
                return other
        return upstream

    def review(self, now_ns: int, *, is_steady: bool = False) -> bool:
        """End a counting period; call it from `review_ns` on. Return True if the route is to be resolved.

        With `is_steady`, the flow's own requests do not matter.
        """
        is_steady = is_steady or self._requests * NS_PER_S >= STEADY_PER_S * (now_ns - self._counted_ns)
        self._requests, self._counted_ns, self.review_ns = 0, now_ns, now_ns + REVIEW_NS
        if not is_steady:
            self.drop(f"it has fewer than {STEADY_PER_S} requests a second")
        return is_steady and now_ns >= self.resume_ns

    def use(self, upstreams: Sequence[Upstream[PathT, ScopeT]]) -> None:
        """Send the requests to these upstreams. One that the flow has already keeps its statistics."""
        known = {(it.path, it.scope): it for it in self.upstreams}
        used = []
        for upstream in upstreams:
            used.append(known.pop((upstream.path, upstream.scope), upstream))
            used[-1].share = upstream.share
        for upstream in used:
            upstream.peers = [it for it in used if it.region == upstream.region and it is not upstream]
        total = sum(it.share for it in used)
        self.upstreams, self.reason = used, ""
        self._bounds = list(accumulate(it.share / total for it in used))[:-1]

    def use_tree(self, reason: str) -> None:
        """Send the requests along the tree."""
        self.upstreams, self.reason = (), reason

    def drop(self, reason: str) -> None:
        """Send the requests along the tree, until the route has been resolved again."""
        self.use_tree(reason)
        self.until_ns = 0

    def on_success(self, upstream: Upstream[PathT, ScopeT], now_ns: int, took_ns: int, size: int) -> None:
        """Record a reply without an error, with so many payload bytes."""
        upstream.path.carry(size)
        if upstream.score:
            upstream.score = max(0.0, upstream.score + SCORE_OF_SUCCESS)
        if upstream.peers:
            upstream.replies += 1
            upstream.progress_ns, took_ns = now_ns, max(1, took_ns - upstream.path.rtt_ns)
            upstream.latency_ns += (took_ns - upstream.latency_ns) * (LATENCY_SMOOTHING if upstream.latency_ns else 1)
            if took_ns <= SLOW_MARGIN_NS or not _is_slow(upstream, took_ns):
                upstream.slow_ns = 0
            elif not upstream.slow_ns:
                upstream.slow_ns = now_ns
            elif now_ns - upstream.slow_ns >= SLOW_FOR_NS:
                self._suspend(upstream, now_ns, "are slow")

    def on_error(self, upstream: Upstream[PathT, ScopeT], now_ns: int, code: str, *, delivered: bool) -> None:
        """Record an error. One that blames the request only counts in comparison with the peers."""
        if code != "timeout":
            upstream.progress_ns = now_ns
        if is_refusal(code, delivered=delivered):
            if upstream in self.upstreams:
                self.drop(f"{upstream.hub} refused a request with {code}")
        elif code in FAULTS and self.has_others:
            upstream.score += SCORE_OF_TIMEOUT if code == "timeout" else 1
            if upstream.score >= SCORE_TO_SUSPEND:
                self._suspend(upstream, now_ns, "fail")
        elif code not in FAULTS and delivered and upstream.peers and code not in ("", INTERRUPTED.code):
            self._on_rejection(upstream, now_ns)

    def _on_rejection(self, upstream: Upstream[PathT, ScopeT], now_ns: int) -> None:
        if upstream.replies >= COMPARED_MAX:
            for each in (upstream, *upstream.peers):
                each.replies = each.rejections = 0
        upstream.replies += 1
        upstream.rejections += 1
        rejections, replies = sum(it.rejections for it in upstream.peers), sum(it.replies for it in upstream.peers)
        if upstream.rejections >= REJECTIONS_MIN and replies and _rejects_more(upstream, rejections, replies):
            gap = upstream.rejections / upstream.replies - rejections / replies
            pooled = (upstream.rejections + rejections) / (upstream.replies + replies)
            if gap**2 >= Z_SCORE_MIN**2 * pooled * (1 - pooled) * (1 / upstream.replies + 1 / replies):
                self._suspend(upstream, now_ns, "are rejected")

    def _suspend(self, upstream: Upstream[PathT, ScopeT], now_ns: int, what: str) -> None:
        if upstream in self.upstreams:
            self.suspend(now_ns, f"requests to {upstream.hub} {what}, so the circuit breakers decide")

    def suspend(self, now_ns: int, reason: str) -> None:
        """Leave the flow to the circuit breakers. The time doubles if that was needed a short while ago."""
        if now_ns >= self.resume_ns:
            self._suspensions = self._suspensions + 1 if 0 < self.resume_ns > now_ns - SUSPEND_NS.limit else 0
            self.resume_ns = now_ns + SUSPEND_NS.delay(self._suspensions)
            self.drop(reason)


def _rejects_more[PathT: Keepalive, ScopeT: Hashable](
    upstream: Upstream[PathT, ScopeT], rejections: int, replies: int
) -> bool:
    return upstream.rejections > upstream.replies * (rejections / (replies or 1) + REJECTION_GAP)


def _is_slow[PathT: Keepalive, ScopeT: Hashable](upstream: Upstream[PathT, ScopeT], took_ns: int) -> bool:
    latencies = sorted(peer.latency_ns for peer in upstream.peers if peer.latency_ns)
    return bool(latencies) and took_ns > SLOW_TIMES * latencies[(len(latencies) - 1) // 2] + SLOW_MARGIN_NS


def _is_stalled[PathT: Keepalive, ScopeT: Hashable](
    upstream: Upstream[PathT, ScopeT], peer: Upstream[PathT, ScopeT]
) -> bool:
    """Return True if an upstream has had no reply for long, while a peer made progress."""
    patience_ns = STALLED_NS + upstream.path.rtt_ns + SLOW_TIMES * max(peer.latency_ns, upstream.latency_ns)
    return peer.latency_ns > 0 and peer.progress_ns - upstream.progress_ns > patience_ns
