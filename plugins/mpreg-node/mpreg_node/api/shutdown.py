"""Graceful shutdown: drain, announce the departure, and keep voting until the other voters can do without this node."""

import logging
from typing import Any

import anyio

from mpreg_core.api.node import Remaining
from mpreg_core.ids import NodeId
from mpreg_core.units import ns, seconds
from mpreg_node.features.node_core import NodeCore
from mpreg_node.kernel.hierarchy.admission import children
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState
from mpreg_node.runtime import clock
from mpreg_node.runtime.driver import Driver

logger = logging.getLogger("mpreg.node")

STAY_S = 5.0
QUIET_S = 0.1
"""Idle time that a draining node with clients waits for: a client may have sent a request just before the notice."""

FLUSH_S = 1.0
LOOK_S = 0.01


def remaining(driver: Driver) -> Remaining:
    """See `NodeApi`. Nodes stay if no other hub could take them, and so does the leadership of a pool of one."""
    core = driver.core
    state = core.state
    in_flight = core.handoff.under_way()
    return Remaining(
        requests=max(0, driver.under_way - len(in_flight)),
        clients=len(core.clients),
        nodes=_movable(core),
        clusters=[*in_flight, *(instance.id for instance in core.handoff.left())],
        leads=[stack.pool for stack in state.lowest_first() if _could_hand_over(stack)],
        messages=core.itself.messages.custody.to_hand_over(),
    )


def _movable(core: NodeCore) -> list[NodeId]:
    """Return the children that another hub could take. Those that a standby has taken remain in this hub's pool."""
    state, below = core.state, children(core.state)
    has_sibling = any(
        hub.tier == state.settings.tier and hub.is_usable for hub in core.joining.book.in_pools().values()
    )
    attached = [member.id for member in below if member.parent in (None, state.id)]
    return attached if has_sibling or _successors(state) else []


def _successors(state: NodeState) -> list[NodeId]:
    """Return the live hubs of the pool that this hub leads which can lead it in its place, such as standbys."""
    stack = None if state.stands_by else state.stack_of(state.lower or state.upper)
    hubs = [member for member in stack.table.present() if member.tier == stack.tier] if stack is not None else []
    return [hub.id for hub in hubs if hub.tier == state.settings.tier and hub.status == "alive" and not hub.draining]


def _awaits_successor(core: NodeCore) -> bool:
    """True until a successor has the children and is in the pool above. Its election may need this hub's vote."""
    successors, upper = _successors(core.state), core.state.upper_stack()
    is_above = upper is None or any(member.id in successors for member in upper.table.present())
    return bool(successors and (_movable(core) or not is_above))


def _quiet_s(core: NodeCore) -> float:
    """Return the idle time after which no request is on its way here from a client or a member."""
    stacks = () if core.state.settings.tier == "cluster" else core.state.lowest_first()
    rtts_ns = [it.rtt_ns for stack in stacks for it in stack.table if it.rtt_ns and it.member.status == "alive"]
    return QUIET_S * bool(len(core.clients)) + min(FLUSH_S, 2 * seconds(max(rtts_ns, default=0)))


def _could_hand_over(stack: PoolStack) -> bool:
    """True if this node leads the pool's engine, and another voter could."""
    me = stack.state.id
    machine: Any = stack.consensus.machine
    if stack.consensus.stopped or getattr(machine.snapshot(), "leader", "") != me:
        return False
    return any(member.id in stack.counted() and not member.draining for member in stack.table.present())


async def finish(driver: Driver, within_s: float, spent_s: float = 0.0) -> None:
    """Drain the node, and wait for its successor, running requests and handoffs, for the rest of `within_s`."""
    core = driver.core
    driver.carry_out(core.drain(clock.now_ns()))
    if driver.under_way:
        text = "requests in flight: %d; the node waits for %g s at most"
        logger.info(text, driver.under_way, within_s, extra={"event": "DrainWaits"})
    with anyio.move_on_after(within_s - spent_s):
        with anyio.move_on_after(STAY_S):
            while _awaits_successor(core):
                await anyio.sleep(LOOK_S)
        busy_at = anyio.current_time()
        while driver.under_way or not core.handoff.is_over() or anyio.current_time() - busy_at < _quiet_s(core):
            if driver.under_way:
                busy_at = anyio.current_time()
            await anyio.sleep(LOOK_S)
        while core.itself.messages.custody.to_hand_over():
            await anyio.sleep(QUIET_S)
    if driver.under_way and within_s:
        text = "requests that did not end within node.drain_timeout (%g s): %d"
        logger.warning(text, within_s, driver.under_way, extra={"event": "DrainTimedOut"})


async def leave(driver: Driver, grace_s: float = 0.0) -> None:
    """Announce the departure, and flush the outbox.

    The node still votes until the other voters decide without it, for `STAY_S` at most. It adds up to `grace_s` while
    they are up and respond: a new voter may have much state to copy.
    """
    core = driver.core
    if core.state.phase == "stopped":  # it has said so
        return
    driver.carry_out(core.leave(clock.now_ns()))
    if not core.may_stop():
        text = "the node keeps voting for %.0f s at most, until the other voters have a quorum without it"
        logger.info(text, STAY_S + grace_s, extra={"event": "DrainWaits"})
    with anyio.move_on_after(STAY_S):
        while not core.may_stop():
            await anyio.sleep(LOOK_S)
    with anyio.move_on_after(grace_s):
        while any(map(_is_handing_over, core.state.lowest_first())):
            await anyio.sleep(LOOK_S)
    for stack in filter(_is_handing_over, core.state.lowest_first()):
        text = (
            "the other voters of %s did not catch up within node.drain_timeout; keep this node's data directory, "
            "and start it again if `mpreg doctor` finds no quorum"
        )
        logger.warning(text, stack.pool, extra={"event": "DrainTimedOut"})
    if waiting := core.itself.messages.custody.for_queues():
        text = "messages that still wait here for bound queues: %d; start this node again with its data directory"
        logger.warning(text, waiting, extra={"event": "DrainTimedOut"})
    await driver.outbox.flush(FLUSH_S)


def _is_handing_over(stack: PoolStack) -> bool:
    """True if the pool still needs this node's vote, and enough other members are up to do without it."""
    present = {member.id for member in stack.table.present()}.intersection(stack.voters.ids)
    do_respond = clock.now_ns() - stack.consensus.heard_ns < ns(STAY_S)
    return do_respond and 2 * len(present) > len(stack.voters.ids) and not stack.may_leave()
