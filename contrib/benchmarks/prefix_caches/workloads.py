"""Turns a trace in Mooncake's format into the requests of each case, and the speed of its instances."""

from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import count, islice
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec
from msgspec.structs import replace

from mpreg_testkit.traces.cache import PrefixCache

INSTANCES, SLOTS, LOAD = 8, 4, 0.8
BLOCK_TOKENS, CACHED_BLOCKS = 512, 1000
OUTPUT_COST = 40
"""An output token takes as long as this many uncached tokens of a prompt."""

HOME, FAR = "us", "eu"
PEAK, TROUGH = 1.1, 0.4
"""The load of a region in one half of a run, and in the other."""

QUIET_PARTS, FLOOD_TENTHS = 4, 4
"""The quiet tenant has a fourth of a tenth, which is 20 % of the capacity. The flood of four tenths is 320 %."""


class Request(msgspec.Struct, frozen=True):
    """A line of the trace. `hash_ids` name the blocks of its prompt. In a `Workload`, `timestamp` is in seconds."""

    timestamp: float
    hash_ids: Annotated[list[int], msgspec.Meta(min_length=1)]
    output_length: int

    @property
    def conversation(self) -> int:
        """Its second block, because all prompts begin with the same one."""
        return self.hash_ids[:2][-1]

    @property
    def work(self) -> int:
        """Its cost without a cache, in tokens of a prompt."""
        return BLOCK_TOKENS * len(self.hash_ids) + OUTPUT_COST * max(1, self.output_length)


class Workload(NamedTuple):
    """The measured `requests` of each region, and those of another tenant. `unit_s` is the time of a prompt's token."""

    requests: Mapping[str, Sequence[Request]]
    unit_s: float
    flood: Sequence[Request] = ()


def read_trace(path: Path) -> list[Request]:
    """Return the requests in the order of their arrival. Raises `OSError`, `ValueError`."""
    try:
        return sorted(msgspec.json.Decoder(Request).decode_lines(path.read_bytes()), key=lambda it: it.timestamp)
    except msgspec.DecodeError as error:
        raise ValueError(f"{path}: expected JSON Lines with timestamp, hash_ids and output_length: {error}") from None


def shared(trace: Sequence[Request], tenth: int, seconds: float) -> Workload:
    """Return a tenth of the conversations, at `LOAD`."""
    requests = _tenth_of(trace, tenth, seconds)
    return Workload({HOME: requests}, _unit_s(requests, LOAD, seconds))


def unique(trace: Sequence[Request], tenth: int, seconds: float) -> Workload:
    """Return the same, but with no block in two prompts."""
    ids = count()
    requests = [replace(it, hash_ids=list(islice(ids, len(it.hash_ids)))) for it in _tenth_of(trace, tenth, seconds)]
    return Workload({HOME: requests}, _unit_s(requests, LOAD, seconds))


def regions(trace: Sequence[Request], tenth: int, seconds: float) -> Workload:
    """Return a tenth that two regions share. `HOME` peaks in the first half of the time, and `FAR` in the second."""

    def warped(requests: Sequence[Request], first: float, second: float) -> list[Request]:
        def arrival_s(even_s: float) -> float:
            load_s, half_s = even_s * (first + second) / 2, seconds / 2
            return min(load_s / first, half_s) + max(0.0, load_s - first * half_s) / second

        return [replace(it, timestamp=arrival_s(it.timestamp)) for it in requests]

    requests = _tenth_of(trace, tenth, seconds)
    home, far = _split(requests, 2)
    unit_s = _unit_s(requests, (PEAK + TROUGH) / 2, seconds)
    return Workload({HOME: warped(home, PEAK, TROUGH), FAR: warped(far, TROUGH, PEAK)}, unit_s)


def tenants(trace: Sequence[Request], tenth: int, seconds: float) -> Workload:
    """Return a part of a tenth, with the next tenths as the flood. The instances are as fast as in `shared`."""
    requests = _tenth_of(trace, tenth, seconds)
    flood = [it for step in range(1, FLOOD_TENTHS + 1) for it in _tenth_of(trace, (tenth + step) % 10, seconds)]
    flood.sort(key=lambda it: it.timestamp)
    return Workload({HOME: _split(requests, QUIET_PARTS)[0]}, _unit_s(requests, LOAD, seconds), flood)


def _tenth_of(trace: Sequence[Request], tenth: int, seconds: float) -> list[Request]:
    """Return every tenth conversation of the whole trace, compressed to `seconds`. Raises `ValueError`."""
    taken = [it for it in trace if it.conversation % 10 == tenth]
    if not taken or not (span := taken[-1].timestamp - taken[0].timestamp):
        raise ValueError(f"expected several arrivals in tenth {tenth}, got {len(taken)} requests: take a longer trace")
    return [replace(it, timestamp=(it.timestamp - taken[0].timestamp) / span * seconds) for it in taken]


def _unit_s(requests: Sequence[Request], load: float, seconds: float) -> float:
    """Return the time of a token at which round robin keeps `load` of the slots busy."""
    caches, work = [PrefixCache(CACHED_BLOCKS) for _ in range(INSTANCES)], 0
    for turn, it in enumerate(requests):
        cache = caches[turn % INSTANCES]
        work += it.work - BLOCK_TOKENS * cache.match(it.hash_ids)
        cache.add(it.hash_ids)
    return load * seconds * INSTANCES * SLOTS / work


def _split(requests: Sequence[Request], parts: int) -> list[list[Request]]:
    """Give each conversation, as it begins, to the part that has the least work."""
    works: Counter[int] = Counter()
    for it in requests:
        works[it.conversation] += it.work
    totals, part_of = [0] * parts, {}
    for conversation, work in works.items():
        part_of[conversation] = part = totals.index(min(totals))
        totals[part] += work
    return [[it for it in requests if part_of[it.conversation] == part] for part in range(parts)]
