"""Origin of a decision: the id of each proposal ends with the `Horizon.origin` of its engine.

Only that engine can tell that the key was removed since. To any other, such as that of a pool that was founded apart,
the key is unknown. The mark is in the id because stored decisions have no other field for it.
"""

from mpreg_core.contracts.consensus import Horizon
from mpreg_node.crdt.clock import stamp_ms
from mpreg_node.crdt.registers import Decision
from mpreg_node.crdt.version import Version
from mpreg_node.kernel.pool_stack import PoolStack

UNFOUNDED = "0"
"""The mark of a proposal whose engine had no origin yet. Any engine may have decided it."""

RECOVERED = "+r"
"""Precedes the mark in a proposal of the member that has recovered its pool. That pool is no rival of the old one."""


def horizon_of(stack: PoolStack | None) -> Horizon | None:
    """The horizon of a pool's engine, if that runs at this node and compacts."""
    if stack is None or stack.consensus.stopped or not hasattr(stack.consensus.machine, "horizon"):
        return None
    horizon: Horizon = stack.consensus.machine.horizon()
    return horizon


def marked(proposal: str, horizon: Horizon | None) -> str:
    """The id of a proposal to the engine with this horizon."""
    return f"{proposal}.{horizon.origin:x}" if horizon is not None and horizon.origin else proposal


def marked_for(proposal: str, stack: PoolStack, horizon: Horizon | None) -> str:
    """The id of a proposal to a pool's engine, also before that is founded."""
    if stack.was_recovered:
        proposal += RECOVERED
    if horizon is None or not (horizon.origin or stack.consensus.part.companion is None):
        return proposal
    return f"{proposal}.{horizon.origin:x}"  # without an origin, that is `UNFOUNDED`


def stem_of(proposal: str) -> str:
    """The part of an id that stays if the proposal waits for room: without `+` and its number, and without the mark."""
    head, dash, tail = proposal.rpartition("-")
    return head + dash + tail.partition(".")[0].partition("+")[0]


def is_decided_by(version: Version, horizon: Horizon) -> bool:
    """True if the engine with this horizon decided a version. A restore bypasses the engine."""
    decision = version.state
    if not isinstance(decision, Decision) or decision.newest < max(horizon.oldest, stamp_ms(version.epoch) + 1):
        return False
    return mark_of(decision.proposal) == mark_of(marked("", horizon))


def mark_of(proposal: str) -> str:
    """The mark in the id of a proposal; empty if its engine never has an origin, as an external system."""
    return proposal.rpartition("-")[2].partition(".")[2]


def follows_recovery(proposal: str) -> bool:
    """True if the proposer had recovered its pool."""
    return proposal.rpartition("-")[2].partition(".")[0].endswith(RECOVERED)
