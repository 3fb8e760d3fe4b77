"""What mpreg's own keys and services stand for, so that none is a way around a grant."""

import re

from mpreg_client.wire.key_prefixes import BARRIERS, FAILOVER_POLICIES, LEADERS, LOCKS, SEMAPHORES, SERVICE_POLICIES
from mpreg_core.names import BODY, PARTS

LOCK_KEYS = (LOCKS, LEADERS)
SHARED_LOCK_KEYS = (SEMAPHORES, BARRIERS)
POLICY_KEYS = (FAILOVER_POLICIES, SERVICE_POLICIES)

_BODY_PREFIXES = re.compile(rf"(?:{re.escape(BODY)}|{re.escape(PARTS)}[^.]*\.(?=.))+", re.DOTALL)


def lock_of(key: str) -> str | None:
    """Return the lock, leader election, semaphore or barrier that a key belongs to."""
    rest = key.partition("/")[2]
    if key.startswith(SHARED_LOCK_KEYS):
        return rest.rpartition("/")[0]
    return rest if key.startswith(LOCK_KEYS) else None


def policy_of(key: str) -> str | None:
    """Return the service whose policy a key holds."""
    return key.partition("/")[2] if key.startswith(POLICY_KEYS) else None


def names_below(prefix: str, roots: tuple[str, ...]) -> str | None:
    """Return how the names of those keys of `roots` begin that have this prefix, or None if there can be none."""
    return prefix.partition("/")[2] if any(overlap(prefix, root) for root in roots) else None


def overlap(one: str, other: str) -> bool:
    """True if a name can have both prefixes."""
    return one.startswith(other) or other.startswith(one)


def service_of(name: str) -> str:
    """Return the service whose streamed bodies `name` carries, else `name`.

    The parts of a service with a very long name do not name it, and stay as they are.
    """
    prefixes = _BODY_PREFIXES.match(name)
    return name[prefixes.end() :] if prefixes else name
