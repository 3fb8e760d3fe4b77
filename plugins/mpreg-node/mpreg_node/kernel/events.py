"""Internal events: the kernel and features receive them, observers do not."""

from mpreg_core.api.node import HealthReport
from mpreg_core.contracts.events import Event
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId
from mpreg_core.names import Endpoint, Plane
from mpreg_node.kernel.frames import NodeHere
from mpreg_node.wire.hub_summary import HubSummary


class KernelEvent(Event, frozen=True):
    """Base of these events."""


class Examined(KernelEvent, frozen=True):
    """The node has run its health checks, as it does every few seconds."""

    report: HealthReport
    security: dict[str, int] | None = None  # hashes of the security settings in force
    warnings: tuple[tuple[str, ...], ...] = ()  # a `Problem` for each warning about them


class HubRecovered(KernelEvent, frozen=True):
    """A hub can admit nodes again. `before` is its previous summary in the pool."""

    before: HubSummary


class HomeLost(KernelEvent, frozen=True):
    """The home hub no longer serves this node. It did so for `stayed_ns`."""

    stayed_ns: int


class VotersDue(KernelEvent, frozen=True):
    """The voters of a pool must be recomputed at `due_ns`: the update was rate-limited, or they are not known yet."""

    due_ns: int


class PositionChanged(KernelEvent, frozen=True):
    """A pool's engine has started, or the position of its journal or of a peer's has changed (`kernel/witness.py`)."""


class MoveSeen(KernelEvent, frozen=True):
    """A record changes the address, position or protocols of a present member. It needs confirmation."""

    record: Member


class NonMemberSeen(KernelEvent, frozen=True):
    """A frame came from a node that is not in the pool's table. This node may have forgotten it.

    `at` is the sender's port of `plane`.
    """

    id: NodeId
    at: Endpoint
    plane: Plane = "membership"


class NodeIdentified(KernelEvent, frozen=True):
    """A node has said who it is, and its certificate agrees. It need not be a member of any pool here."""

    here: NodeHere


class IdConflictSeen(KernelEvent, frozen=True):
    """A record gives this node's id to an older process at another address."""

    record: Member


class MemberIdContested(KernelEvent, frozen=True):
    """Another process claims the id of a member, and no detector here can probe that member."""

    member: Member
