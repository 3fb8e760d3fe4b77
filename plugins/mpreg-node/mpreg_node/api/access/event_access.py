"""The events that a role with grants may see. A type without a rule, such as one of a plugin, is for viewers only."""

from collections.abc import Mapping, Sequence
from typing import Any

from mpreg_node.access.authorization import Action
from mpreg_node.access.enforcement import Access
from mpreg_node.api.events.ring import INSTANCE_EVENTS, Entry

ABOUT_NODES = frozenset((
    "ChannelRefused", "EngineDiscarded", "JoinRefused", "LeaderChanged", "MemberChanged", "NameConflict",
    "NodeStateChanged", "ParentChanged", "PoolJoined", "PoolLeft", "RegionContested", "RegionDoubted",
    "RollbackStarted", "RouteChanged", "SpreadMeasured", "SuccessionChanged", "Verdict",
))  # fmt: skip
"""Any role may see these."""

ABOUT_INSTANCES = frozenset(kind.__name__ for kind in INSTANCE_EVENTS)
"""A role must be allowed to see all services of the instance."""

BY_NAME: Mapping[str, tuple[Action, str]] = {
    "BreakerChanged": ("discover", "service"),
    "Decided": ("read", "key"),
    "Published": ("subscribe", "topic"),
    "StateChanged": ("read", "key"),
}
"""Event type -> the action that a role needs, and the field with the name."""


def may_see_entry(access: Access, entry: Entry) -> bool:
    """True if the caller may see an event of this node."""
    return access.has_role("viewer") or may_see_event(access, entry.happening.event, entry.services)


def may_see_event(access: Access, event: Mapping[str, Any], services: Sequence[str] = ()) -> bool:
    """True if the caller may see a `Happening.event`. `services` are those of its instance, if they are known."""
    kind = event.get("type", "")
    if kind in ABOUT_NODES or access.has_role("viewer"):
        return True
    if kind in ABOUT_INSTANCES:
        return bool(services) and all(access.may("discover", service) for service in services)
    if kind not in BY_NAME:
        return False
    action, field = BY_NAME[kind]
    name = event.get(field)
    return isinstance(name, str) and access.may(action, name.partition("/")[2] if kind == "Decided" else name)
