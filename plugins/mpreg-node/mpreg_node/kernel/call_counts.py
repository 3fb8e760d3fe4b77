"""The recent calls that began at this node, by service, caller, instance and outcome.

Only the first node of a call knows what its caller got. So a call counts once, however often nodes retry or hedge it.
One that a client sends to a second hub can count at both, as it does in their metrics.
The steps follow the wall clock, so that those of all nodes can be added up. Nothing is sent unless somebody asks.
"""

from bisect import bisect_left
from collections import defaultdict
from math import floor, log2

from msgspec import Struct, msgpack

from mpreg_core.api.catalog import BUCKETS_PER_DOUBLING
from mpreg_core.limits import CALL_GROUPS_MAX, NAME_CHARACTERS_MAX
from mpreg_core.names import INTERNAL, PARTS
from mpreg_core.units import NS_PER_MS, NS_PER_S

STEP_S, STEPS = 5, 60
STEP_NS = STEP_S * NS_PER_S

BATCH_NS = 100 * NS_PER_MS
"""Latencies are sorted into buckets in batches, which costs less than one at a time."""

OTHERS = "mpreg.other"
"""Stands for the names beyond `CALL_GROUPS_MAX`."""

type CallKey = tuple[str, tuple[str, str], str, str, str]
"""The service, the caller's node and name, the node at which the call ended, the instance there, and the error code."""

type Histogram = dict[int, int]
"""Calls by latency, in the buckets of `Traffic.latencies`."""

EXACT, WITHOUT_NAMES, WITHOUT_NODES, WITHOUT_SERVICE = range(4)
"""The levels of `coarsened`."""

_groups = msgpack.Decoder(list[tuple[CallKey, Histogram]])


class Load(Struct, frozen=True, array_like=True, gc=False):
    """The calls of a service that run and wait at a node. `limit` is None if an instance there has none."""

    running: float = 0.0
    waiting: float = 0.0
    limit: int | None = 0


class Step(Struct):
    """`calls` has the encoded groups of each service, which take a tenth of the memory. `loads` are samples."""

    calls: dict[str, bytes] = {}
    loads: list[dict[str, Load]] = []

    def groups(self, service: str) -> list[tuple[CallKey, Histogram]]:
        return _groups.decode(self.calls[service]) if service in self.calls else []


class CallCounts:
    """`batch` takes latencies in ns until `until_ns`. `current` has the earlier calls of the step `number`."""

    def __init__(self) -> None:
        self.batch: dict[CallKey, list[int]] = defaultdict(list)
        self.current: dict[CallKey, Histogram] = {}
        self.steps: dict[int, Step] = {0: Step()}
        self.number = self.until_ns = 0

    def _group(self, key: CallKey) -> Histogram:
        """Return the group for a new key. The more groups there are, the less of the key it keeps."""
        if len(key[0]) <= NAME_CHARACTERS_MAX:
            for level, share in ((EXACT, 0.5), (WITHOUT_NAMES, 0.75), (WITHOUT_NODES, 1)):
                key = coarsened(key, level)
                if key in self.current or len(self.current) < share * CALL_GROUPS_MAX:
                    return self.current.setdefault(key, defaultdict(int))
        return self.current.setdefault(coarsened(key, WITHOUT_SERVICE), defaultdict(int))

    def advance(self, now_ns: int, wall_offset_ns: int) -> None:
        """Count the batch, and close the current step if its time is over."""
        for key, latencies_ns in self.batch.items():
            if not key[0].startswith((INTERNAL, PARTS)):
                _add(self.current.get(key) or self._group(key), sorted(latencies_ns))
        self.batch.clear()
        number, past_ns = divmod(now_ns + wall_offset_ns, STEP_NS)
        self.until_ns = now_ns + min(BATCH_NS, STEP_NS - past_ns)
        if number != self.number:
            self._begin(number)

    def _begin(self, number: int) -> None:
        by_service = defaultdict(list)
        for key, histogram in self.current.items():
            by_service[key[0]].append((key, histogram))
        for service, groups in by_service.items():
            step = self.steps[self.number]  # it has groups already if the clock was set back
            step.calls[service] = msgpack.encode(step.groups(service) + groups)
        self.number, self.current = number, {}
        self.steps = {at: it for at, it in self.steps.items() if 0 <= number - at <= STEPS + 1}
        self.steps.setdefault(number, Step())


def _add(histogram: Histogram, sorted_ns: list[int]) -> None:
    begin = 0
    while begin < len(sorted_ns):
        bucket = floor(log2(max(1, sorted_ns[begin] / 1000)) * BUCKETS_PER_DOUBLING)
        end = bisect_left(sorted_ns, 1000 * 2 ** ((bucket + 1) / BUCKETS_PER_DOUBLING), begin + 1)
        histogram[bucket] += end - begin
        begin = end


def coarsened(key: CallKey, level: int) -> CallKey:
    """Return a key that more calls share. It still has the error code, and says whether an instance answered."""
    if level == EXACT:
        return key
    service, (origin, _), node, instance, code = key
    if level >= WITHOUT_NODES:
        origin = node = ""
    instance = OTHERS if instance or not code else ""
    return OTHERS if level == WITHOUT_SERVICE else service, (origin, OTHERS), node, instance, code
