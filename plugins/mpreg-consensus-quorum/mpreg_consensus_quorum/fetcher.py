"""Fetches the decisions that are known to exist and are missing here, paced by a window for each source.

A missing key waits in the queue of one source, is requested from it, or is `failed`. A `Ping` follows the requests.
Keys that have not come before its `Pong` were lost, or the source lacks them. They have failed, as have those of a
source that stays silent. The timer gives them in turn to a random voter and to the member that reported them.

What has arrived is in the ledger, so a transfer resumes after a break or a restart.
"""

from collections import OrderedDict
from collections.abc import Callable

from mpreg_consensus_quorum.messages import FETCH_MAX, NO_SIZE, Fetch
from mpreg_consensus_quorum.state import PaxosState
from mpreg_core import ITEM_BYTES_MAX, NS_PER_S, CatchUp, NodeId
from mpreg_core.toolbox import BYTES_PER_S_MIN, ENGINE_KEYS_MAX, SendWindow

TIMER = ("fetch", "")
MISSING_MAX = 2 * ENGINE_KEYS_MAX

COMMIT_BYTES = 128
"""Estimated size of a `Commit` without its key and value."""

HISTORY_BYTES = 16 * 1024
"""Superseded decisions that a request allows at first. For a key that has more, the allowance doubles."""


class Missing:
    """A key's decisions up to `instance`, which `reporter` has. `size` is that of the last value."""

    __slots__ = ("has_failed", "history_bytes", "instance", "reporter", "request", "size", "source")

    def __init__(self, instance: int, reporter: NodeId, size: int) -> None:
        self.instance, self.reporter, self.size = instance, reporter, size
        self.source = reporter
        self.request: Request | None = None
        self.history_bytes = 0
        self.has_failed = False


class Request:
    """A `Fetch` in flight. `wants` has its keys that are still missing. `ping` is the first one behind it."""

    def __init__(self, ping: int) -> None:
        self.ping = ping
        self.wants: dict[str, int] = {}
        self.keys = self.size = 0


class Source:
    """A member that is asked. `value_bytes` is the size of its last value, as an estimate for those without a size."""

    def __init__(self) -> None:
        self.queue: OrderedDict[str, None] = OrderedDict()
        self.window = SendWindow[Request]()
        self.value_bytes = self.window.chunk_bytes
        self.heard_ns = 0


class Fetcher:
    """The missing decisions. `fetched_bytes` counts those that have come."""

    def __init__(self, state: PaxosState) -> None:
        self._state = state
        self.missing: OrderedDict[str, Missing] = OrderedDict()
        self._fetched_keys = self.fetched_bytes = 0
        self._sources: dict[NodeId, Source] = {}
        self._failed: dict[str, None] = {}
        self._attempts = 0
        self._is_first = False  # this node had no decision, so it can do without superseded ones
        self.is_listing: Callable[[], bool] = lambda: False
        """True while further pages of keys are expected. Set by `Reader`."""

    def catch_up(self) -> CatchUp | None:
        """Return the progress since this node last knew of nothing to fetch."""
        if not self.missing and not (self._fetched_keys and self.is_listing()):
            return None
        return CatchUp(self._fetched_keys, self._fetched_keys + len(self.missing), "keys")

    def window_bytes(self, source: NodeId) -> int:
        """Return how much a member can send in about one round trip."""
        return (self._sources.get(source) or Source()).window.limit

    def page_bytes(self, source: NodeId) -> int:
        """Return the size for a member's next page of keys, which shares the connection with the decisions."""
        return self.window_bytes(source) // 2

    def is_coming(self, key: str) -> bool:
        """True if a key is missing, and no attempt to fetch it has failed."""
        return key in self.missing and not self.missing[key].has_failed

    def want(self, key: str, instance: int, reporter: NodeId, size: int = NO_SIZE, *, is_urgent: bool = False) -> None:
        """Fetch a key's decisions up to `instance`. A key that `is_urgent` goes before those that wait."""
        missing = self.missing.get(key)
        if missing is None:
            if not self.missing and not self.is_listing():
                self._is_first, self._fetched_keys = not self._state.ledger.digest, 0
            missing = self.missing[key] = Missing(instance, reporter, size)
        elif instance >= missing.instance:
            is_news = instance > missing.instance or reporter != missing.reporter
            missing.instance, missing.reporter, missing.size = instance, reporter, max(size, missing.size)
            if missing.request is not None or not (is_urgent or (is_news and key in self._failed)):
                return
            self._dequeue(key, missing)
        else:
            return
        self._enqueue(key, reporter, is_urgent=is_urgent)

    def on_gap(
        self, key: str, instance: int, reporter: NodeId, size: int = NO_SIZE, *, is_urgent: bool = False
    ) -> None:
        """Like `want`, within the bound on missing keys."""
        if len(self.missing) < MISSING_MAX:
            self.want(key, instance, reporter, size, is_urgent=is_urgent)
        else:
            self._state.drop("full")

    def on_decided(self, now_ns: int, key: str) -> None:
        """Count a decision of a missing key."""
        missing, slot = self.missing[key], self._state.ledger.slots[key]
        self.fetched_bytes += COMMIT_BYTES + len(key) + slot.decided_bytes
        if missing.request is not None:
            source, self._attempts = self._sources[missing.source], 0
            source.heard_ns, source.value_bytes = now_ns, slot.decided_bytes
        if missing.instance <= slot.known:
            self._fetched_keys += 1
            self.discard(now_ns, key)

    def discard(self, now_ns: int, key: str) -> None:
        """Stop fetching a key."""
        if (missing := self.missing.pop(key, None)) is None:
            return
        if (request := missing.request) is None:
            self._dequeue(key, missing)
        else:
            del request.wants[key]
            if not request.wants:
                self._sources[missing.source].window.on_arrived(now_ns, request)
        if not self.missing:
            self._state.timers.cancel(TIMER)
            self._attempts = 0
            self._sources = {node: it for node, it in self._sources.items() if node in self._state.voter_set.ids}

    def reset(self) -> None:
        """Stop fetching any key."""
        self.missing.clear()
        self._sources.clear()
        self._failed.clear()

    def on_pong(self, now_ns: int, sender: NodeId, number: int) -> None:
        """End the requests before a ping. If one was answered in part, the rest is requested. Else its keys fail."""
        if (source := self._sources.get(sender)) is None:
            return
        source.heard_ns = now_ns
        for request in [each for each in source.window if each.ping <= number]:
            source.window.on_arrived(now_ns, request)
            known = self._state.ledger.known
            has_advanced = len(request.wants) < request.keys or any(
                known(key) > at for key, at in request.wants.items()
            )
            for key, after in request.wants.items():
                missing = self.missing[key]
                if known(key) > after:
                    missing.history_bytes = min(2 * missing.history_bytes + source.value_bytes, source.window.limit)
                if has_advanced:
                    self._enqueue(key, sender, is_urgent=True)
                else:
                    self._fail(key)

    def give_up(self, node: NodeId) -> None:
        """Let all keys of a source fail, because it is silent or gone."""
        if (source := self._sources.get(node)) is not None:
            for key in [*(key for request in source.window for key in request.wants), *source.queue]:
                self._fail(key)
            source.queue.clear()
            source.window.on_lost()

    def on_timer(self, now_ns: int) -> None:
        """Ping the sources, give up the silent ones, and ask another member for the keys that have failed."""
        state = self._state
        self._attempts += 1
        for node, source in self._sources.items():
            if not source.window:
                continue
            frame_ns = min(next(iter(source.window)).size, ITEM_BYTES_MAX) * NS_PER_S // BYTES_PER_S_MIN
            is_silent = now_ns - source.heard_ns >= max(state.retry_ns // 2, 2 * state.phase_ns) + frame_ns
            if is_silent and state.voter_set.others != (node,):
                self.give_up(node)
            else:
                state.pings.ping(node)
        failed, self._failed = self._failed, {}
        voters = state.rng.sample(state.voter_set.others, min(2, len(state.voter_set.others))) if failed else ()
        for key in failed:
            missing = self.missing[key]
            others = (node for node in (missing.reporter, *voters) if node != missing.source)
            self._enqueue(key, next(others, missing.reporter))

    def request(self, now_ns: int) -> None:
        """Fill the windows, and keep the timer armed. Called at the end of each step while keys are missing."""
        state = self._state
        for node, source in self._sources.items():
            while source.queue and source.window.has_room:
                self._request_chunk(now_ns, node, source)
        if TIMER not in state.timers:
            state.timers.set(TIMER, now_ns + state.backoff_ns(state.retry_ns, self._attempts))

    def _request_chunk(self, now_ns: int, node: NodeId, source: Source) -> None:
        state, request, history_bytes = self._state, Request(self._state.pings.number), HISTORY_BYTES
        while source.queue and request.size < source.window.chunk_bytes and len(request.wants) < FETCH_MAX:
            key, _ = source.queue.popitem(last=False)
            missing = self.missing[key]
            value_bytes = missing.size if 0 <= missing.size <= ITEM_BYTES_MAX else source.value_bytes
            missing.request, request.wants[key] = request, state.ledger.known(key)
            request.size += COMMIT_BYTES + len(key) + value_bytes + missing.history_bytes
            history_bytes += missing.history_bytes
        request.keys = len(request.wants)
        if not source.window:
            source.heard_ns = now_ns
        source.window.on_sent(now_ns, request, request.size)
        cluster = state.voter_set.config_id.cluster
        state.out.send_to(node, Fetch(cluster, tuple(request.wants.items()), history_bytes, self._is_first))
        state.pings.ping(node)

    def _enqueue(self, key: str, node: NodeId, *, is_urgent: bool = False) -> None:
        missing = self.missing[key]
        missing.source, missing.request = node, None
        if node not in self._sources:
            self._sources[node] = Source()
        self._sources[node].queue[key] = None
        self._sources[node].queue.move_to_end(key, last=not is_urgent)

    def _dequeue(self, key: str, missing: Missing) -> None:
        self._failed.pop(key, None)
        self._sources[missing.source].queue.pop(key, None)

    def _fail(self, key: str) -> None:
        missing = self.missing[key]
        missing.has_failed = missing.has_failed or missing.request is not None
        missing.request, self._failed[key] = None, None
