"""Asks the routers of this node's pools for the next hop to a candidate."""

from msgspec import Struct, structs

from mpreg_core.contracts.members import Member
from mpreg_core.contracts.router import Forward
from mpreg_core.ids import NodeId
from mpreg_node.features.requests.lifecycle.frames import FlowKey
from mpreg_node.features.requests.routing.locator import Candidate
from mpreg_node.kernel.pool_stack import PoolStack
from mpreg_node.kernel.state import NodeState


class NextHop(Struct, frozen=True, gc=False):
    """A router's choice: the `member` of its pool, and the key as that member gets it."""

    stack: PoolStack
    route: Forward
    member: Member
    flow: FlowKey


def next_hop(state: NodeState, flow: FlowKey, candidate: Candidate, avoid: frozenset[NodeId]) -> NextHop | str:
    """Return the next hop in the lowest pool whose router has one, or else the last router's reason."""
    target, reason = candidate.target, "this node is in no pool"
    assert target is not None
    for stack in state.lowest_first():
        if stack.router.stopped:
            continue
        try:
            route = stack.router.machine.route(target, avoid, flow.policy)
        except Exception as error:  # a router's bug must not cost the request
            stack.router.raised("route", error)
            continue
        if not isinstance(route, Forward):
            reason = getattr(route, "reason", "the router chose this node, but the service is not served here")
        elif route.next_hop in avoid or (member := stack.table.member(route.next_hop)) is None:
            state.count("mpreg_router_repeats_total", pool=stack.pool)
            reason = f"the router of {stack.pool} named {route.next_hop}, which was visited or is unknown"
        elif member.id == stack.hub and member.id != target.node:  # that hub knows more, so it chooses
            return NextHop(stack, route, member, structs.replace(flow, served_in=candidate.flow.served_in))
        else:
            return NextHop(stack, route, member, candidate.flow)
    return reason
