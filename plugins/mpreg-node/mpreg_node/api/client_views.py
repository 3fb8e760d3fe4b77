"""Paged views of a node for its clients: keys, members and events."""

from collections.abc import Callable

import anyio

from mpreg_client.wire.services import EventsAnswer, EventsCall, ListCall, MembersCall
from mpreg_core.api.members import MemberSeen
from mpreg_core.api.state import StateEntry
from mpreg_core.units import MS_PER_S
from mpreg_node.api.events.ring import Entry
from mpreg_node.api.rpc import fitting
from mpreg_node.api.running_node import RunningNode
from mpreg_node.api.views import all_members
from mpreg_node.kernel.state import NodeState
from mpreg_node.runtime import clock

EVENTS_WAIT_S_MAX = 60.0


async def entries(node: RunningNode, call: ListCall, shows: Callable[[str], bool] | None = None) -> list[StateEntry]:
    """The next entries of a list of keys, of those that it `shows`."""
    if not call.after[0]:
        await node.keys.confirm(call.prefix, call.scope, call.consistency)
    found, _ = node.keys.iterate(call.prefix, scope=call.scope, after=call.after)
    return list(fitting(found if shows is None else (entry for entry in found if shows(entry.key))))


def members(state: NodeState, call: MembersCall) -> list[MemberSeen]:
    """The next members of the node's pools, by pool and id."""
    return list(fitting(member for member in all_members(state) if (member.pool, member.id) > call.after))


async def events(node: RunningNode, call: EventsCall, shows: Callable[[Entry], bool] | None = None) -> EventsAnswer:
    """The next events of the node, as soon as there are some."""
    ring = node.recent
    number = ring.resume_from(call.last)
    if call.last:
        with anyio.move_on_after(min(call.wait, EVENTS_WAIT_S_MAX)):
            await ring.wait(number)
    lost, kept = ring.after(number)
    if call.last.rpartition("-")[0] != ring.epoch:  # the client comes from another node
        lost, kept = 0, [entry for entry in kept if entry.at > call.at]
    page = list(fitting(kept, lambda entry: len(entry.text)))
    last = page[-1].number if page else ring.last
    happenings = [entry.happening for entry in filter(shows, page)]
    return EventsAnswer(ring.wire_id(last), clock.wall_ms() / MS_PER_S, happenings, lost)
