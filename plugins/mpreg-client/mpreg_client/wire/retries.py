"""The retry decision: what follows a failed attempt, at a hub, a client or a gateway.

A request is repeated only if that is safe: it is idempotent, or no handler can have started. If the route failed, the
next route is tried at no cost. If the instance failed, one other instance is tried, within the retry budget.
"""

from enum import Enum, auto

from msgspec import Struct

from mpreg_client.wire.outcomes import FULL, NOT_SERVED

FAULTS = frozenset((
    "handler_failed", "unavailable", "timeout", "no_route", "overloaded", "request_failed", "budget_spent", "no_quorum",
    "internal", "storage", "transport",
))  # fmt: skip
"""Errors that may be the fault of the instance, or of what it depends on."""


class Failure(Struct, frozen=True, kw_only=True, gc=False):
    """A failed attempt, and what is known about its request."""

    code: str
    delivered: bool
    """A handler may have started in this attempt."""
    idempotent: bool
    is_of_route: bool = False
    """The error comes from a node or a connection, and not from the handler."""
    is_in_doubt: bool = False
    """A handler may have started in an earlier attempt."""
    is_last: bool = False
    """No attempt can follow, for example because the deadline has passed."""
    is_hedged: bool = False
    """Another attempt is still open."""
    is_balanced: bool = False
    """The attempt went to a backend of this node's load balancer."""
    has_others: bool = False
    """The load balancer has another backend for the request."""
    was_retried: bool = False
    """Some node has tried a second instance, or had no budget for it."""
    has_spilled: bool = False
    """An earlier backend refused the request as overloaded."""
    is_shortcut: bool = False
    """The attempt took a shortcut. The next one takes the tree."""
    tree_has_others: bool = False
    """The hubs that the shortcut skipped have another destination for the request."""


class Retry(Enum):
    """The decision after a failed attempt."""

    NEVER = auto()
    """The error is the reply to the request."""
    GIVE_UP = auto()
    """Start no attempt. One that is still open may yet succeed."""
    REROUTE = auto()
    """Try the next route."""
    SPILL = auto()
    """Try the next route, if the retry budget allows."""
    OTHER_INSTANCE = auto()
    """Try another instance, if the retry budget allows. If none replies, this error is the reply."""


def decide_retry(it: Failure) -> Retry:
    """Return what follows a failed attempt."""
    another_may_succeed = it.idempotent and it.code in FAULTS and not it.was_retried
    is_declined = not it.delivered and (it.is_hedged or (it.is_balanced and it.code == NOT_SERVED.code))
    is_for_tree = is_refusal(it.code, delivered=it.delivered) or (another_may_succeed and it.tree_has_others)
    if not (it.is_of_route or is_declined or (it.is_shortcut and is_for_tree)):
        return Retry.OTHER_INSTANCE if another_may_succeed and it.has_others and not it.is_last else Retry.NEVER
    is_safe = it.idempotent or not (it.delivered or it.is_in_doubt)
    if it.is_hedged or it.is_last or not is_safe:
        return Retry.GIVE_UP
    return Retry.SPILL if it.code == FULL.code and it.is_balanced and it.has_spilled else Retry.REROUTE


def is_refusal(code: str, *, delivered: bool) -> bool:
    """Return True if no handler began, and another hub might accept the request."""
    return not delivered and code != "invalid"
