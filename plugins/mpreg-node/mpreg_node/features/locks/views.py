"""Listing of a pool's locks, semaphores, barriers and leaders, with their holders and waiters."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from msgspec import Struct

from mpreg_core import Scope
from mpreg_core.units import MS_PER_S
from mpreg_node.crdt.keys import FullKey
from mpreg_node.crdt.registers import Decision

KINDS = {
    "mpreg.locks": "lock", "mpreg.leaders": "leader", "mpreg.semaphores": "semaphore", "mpreg.barriers": "barrier",
}  # fmt: skip
"""Key prefixes of the client library, up to the first `/`."""


SINCE_S_MAX = 1e12
"""No wall clock shows more seconds."""


class Waiting(Struct, frozen=True):
    """A program that waits, and since when, in wall-clock seconds."""

    program: str
    since: float


class LockSeen(Struct, frozen=True):
    """A lock, its holder since a wall-clock time, and its waiters in order. `token` is the fencing token.

    Each permit of a semaphore is an entry of its own. A barrier has no holder.
    """

    name: str
    kind: str
    scope: Scope
    pool: str
    holder: str
    since: float
    token: int
    waiting: list[Waiting] = []


class LocksQuery(Struct, forbid_unknown_fields=True):
    """Query for the locks of a scope, or with `lines` for the receiver's wait queues by key."""

    scope: Scope
    lines: bool = False


def seen(pool: FullKey, held: Mapping[FullKey, Decision], lines: Mapping[str, Sequence[Waiting]]) -> Iterator[LockSeen]:
    """Yield the locks of a pool. `pool` is any key in it, `held` has the leased keys, and `lines` their waiters."""
    groups: dict[tuple[str, str], tuple[list[LockSeen], list[Waiting]]] = {}
    for full, decision in sorted(held.items()):
        prefix, _, name = full.key.partition("/")
        kind, part = KINDS.get(prefix, ""), ""
        if kind in ("semaphore", "barrier"):
            name, _, part = name.rpartition("/")
        if not kind or part == "gate":
            continue
        holders, waiting = groups.setdefault((kind, name), ([], []))
        by = waiting_of(decision.read())
        if kind == "barrier" or part == "line":  # the holder of a semaphore's key `line` gets the next permit
            waiting.append(by)
        else:
            since = given_at(decision) or by.since
            holders.append(LockSeen(name, kind, pool.scope, pool.pool, by.program, since, decision.index, waiting))
        if part in ("", "line"):
            waiting.extend(lines.get(full.key, ()))
    for (kind, name), (holders, waiting) in groups.items():
        yield from holders or [LockSeen(name, kind, pool.scope, pool.pool, "", waiting[0].since, 0, waiting)]


def waiting_of(value: Any) -> Waiting:
    """Read the program and the time from a lock's value. Any program may write such a key, with any value."""
    known = value if isinstance(value, dict) else {}
    since: Any = known.get("since")
    is_time = isinstance(since, int | float) and 0 <= since <= SINCE_S_MAX
    return Waiting(str(known.get("holder", "")), float(since) if is_time else 0.0)


def given_at(decision: Decision) -> float:
    """When a program got a key, in wall-clock seconds; 0 if the lease does not say."""
    lease = decision.lease
    return (lease.expires_ms - lease.ttl_ms) / MS_PER_S if lease is not None and lease.expires_ms else 0.0
