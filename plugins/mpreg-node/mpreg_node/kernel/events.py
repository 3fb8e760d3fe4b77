"""Events that only the parts of a node hear. Observers do not."""

from mpreg_core.api.node import HealthReport
from mpreg_core.contracts.events import Event
from mpreg_core.contracts.members import Member
from mpreg_core.ids import NodeId
from mpreg_core.names import Endpoint
from mpreg_node.wire.hub_summary import HubSummary


class KernelEvent(Event, frozen=True):
    """Base of these events."""


class Examined(KernelEvent, frozen=True):
    """The node has looked at its own health, as it does every few seconds."""

    report: HealthReport


class HubRecovered(KernelEvent, frozen=True):
    """A hub can take in nodes again. `before` is what a pool knew of it until now."""

    before: HubSummary


class HomeLost(KernelEvent, frozen=True):
    """The home hub no longer serves this node. It did so for `stayed_ns`."""

    stayed_ns: int


class VotersDue(KernelEvent, frozen=True):
    """The voters of a pool are to be set then: they were set a moment ago, or this node does not know them yet."""

    due_ns: int


class MoveSeen(KernelEvent, frozen=True):
    """A record gives a member that is here another place."""

    record: Member


class NonMemberSeen(KernelEvent, frozen=True):
    """A node that the pool's table does not have sent something, and this node may have forgotten it."""

    id: NodeId
    at: Endpoint


class IdConflictSeen(KernelEvent, frozen=True):
    """A record gives this node's id to an older process at another address."""

    record: Member


class MemberIdContested(KernelEvent, frozen=True):
    """Another process wants the id of a member, and no detector here can say whether that member is alive."""

    member: Member
