"""Results and errors of a swap."""

from collections.abc import Callable, Mapping
from typing import Any

from msgspec import Struct

from mpreg_core import (
    ConflictError,
    Family,
    InvalidInputError,
    MpregError,
    NodeId,
    NoQuorumError,
    PoolId,
    PoolTier,
    UnavailableError,
)
from mpreg_node.features.state.decisions import DecisionMade

Answer = Callable[[Any], None]
"""Gets the outcome of a swap, or an error."""

SILENT = "did not respond: if it runs, unblock its swap plugin; if not, try again as soon as it is back"


class Swapped(Struct, frozen=True):
    """The outcome of a swap, or of a dry run. `epoch` counts the swaps of the pool.

    `members` is how many are present. `away` have failed, and follow when they return. `shadow` is the id of the shadow
    that begins.
    """

    pool: PoolId
    family: Family
    strategy: str
    epoch: int
    members: int
    done: bool
    away: tuple[NodeId, ...] = ()
    shadow: str = ""


class AtWork(Struct, frozen=True):
    """The active and the `configured` strategy of a family in a pool. `beside` runs next to the active one."""

    pool: PoolId
    family: Family
    strategy: str
    beside: str
    configured: str
    epoch: int


def not_for_all(tier: PoolTier, family: Family, use: str) -> InvalidInputError:
    """Return the error for options with a secret: every viewer may read a pool's decisions."""
    remedy = "name a file on each member instead, if the strategy has an option for that"
    if family == "balancer":
        remedy = f"write them into tiers.{tier}.balancer of each member, and run `mpreg reload` there"
    if family == "transport":
        remedy = (
            f"write the options into tiers.{tier}.transport of each member, run `mpreg reload` there, and swap without"
        )
    return InvalidInputError(
        f"the options of {use} contain a secret, and viewers can read the committed options: {remedy}"
    )


def not_begun(pool: PoolId) -> NoQuorumError:
    """Return the error for a prepare that timed out. It may still be committed."""
    return NoQuorumError(f"undecided: {pool} has no quorum now; repeat the swap as soon as it has one")


def shadow_ended(pool: PoolId, outcome: DecisionMade | MpregError) -> bool | MpregError:
    """Whether the pool has decided to end a shadow. False: something else had ended it already."""
    if isinstance(outcome, MpregError):
        return outcome
    if outcome.decided.status == "timeout":
        return NoQuorumError(f"undecided: {pool} has no quorum now; the shadow run ends at its deadline")
    return outcome.applied


def undecided(pool: PoolId, family: Family) -> NoQuorumError:
    """Return the error for a swap that was neither committed nor rolled back in time."""
    then = "continues" if family == "consensus" else "completes or rolls back"
    return NoQuorumError(f"undecided: {pool} has no quorum now; the swap {then} as soon as it has one")


def refusal(pool: PoolId, lacks: Mapping[NodeId, str], *, may_pass: bool) -> MpregError:
    """Return the error of a failed preflight. It is retryable if all problems may be transient."""
    text = "; ".join(f"{node}: {why}" for node, why in lacks.items())
    return (UnavailableError if may_pass else ConflictError)(f"not all members of {pool} can run it: {text}")
