"""The grants that keys need, over HTTP and on the client port. A counter is a key with grants of its own."""

from mpreg_core.api.state import Scope, StateApi, StateEntry
from mpreg_core.errors import MpregError
from mpreg_node.access.enforcement import Access


async def require_read(access: Access, keys: StateApi, key: str, scope: Scope) -> None:
    """Raise `ForbiddenError` unless the caller may get a key. `count` suffices for a counter, also an absent one."""
    if access.decide("read", key).is_allowed:
        return
    if not access.decide("count", key).is_allowed or await _policy(keys, key, scope) not in ("counter", None):
        access.require("read", key)


def require_shown(access: Access, entry: StateEntry) -> None:
    """Check the result of a get again: a linearizable read may find a key that this node does not have."""
    access.require("read_counter" if entry.policy == "counter" else "read", entry.key)


async def require_write(access: Access, keys: StateApi, key: str, scope: Scope, policy: str | None = None) -> None:
    """Raise `ForbiddenError` unless the caller may put a key with this policy, or delete it."""
    if access.has_role("operator"):
        return
    if any(access.decide(action, key).is_allowed for action in ("write", "count")):  # else it must not learn the kind
        existing = await _policy(keys, key, scope)
        policy = policy or existing
        if existing is not None and (existing == "counter") != (policy == "counter"):
            access.require("count" if existing == "counter" else "write", key)
    access.require("count" if policy == "counter" else "write", key)


def may_list(access: Access, key: str) -> bool:
    """True if lists and watches show a key to the caller."""
    return access.may("read", key)


async def _policy(keys: StateApi, key: str, scope: Scope) -> str | None:
    try:
        return (await keys.get(key, scope=scope)).policy
    except MpregError:  # the operation reports it
        return None
