"""Delivers a reply to the local caller or to the previous hop."""

from mpreg_client.wire.outcomes import ERRORS, HANDLER_FAILED, NO_ROOM
from mpreg_client.wire.services import UNCOUNTED
from mpreg_core.contracts.events import RequestDone
from mpreg_core.ids import NodeId
from mpreg_core.names import Endpoint
from mpreg_node.features.requests.frames import ReplyFrame
from mpreg_node.features.requests.request_state import Outcome, PendingRequest, refusal
from mpreg_node.kernel.state import NodeState, endpoint_of
from mpreg_node.wire.channels import REQUEST_CHANNEL

OVERHEAD_BYTES = 600
"""Approximate size of a reply without its payload and strings."""


def deliver_reply(state: NodeState, pending: PendingRequest, reply: ReplyFrame) -> None:
    """Deliver the reply of a request. Requests of local callers are counted in the metrics."""
    if pending.previous is not None:
        send_back(state, pending.previous, pending.endpoint, reply)
    elif pending.answer is not None:
        duration_ns = state.now_ns - pending.started_ns
        outcome, frame = reply.code or "ok", pending.frame
        if reply.code and reply.code not in ERRORS:  # a handler may invent codes, and metrics keep each for ever
            outcome = HANDLER_FAILED.code
        if frame.service not in UNCOUNTED and not (reply.code and pending.bounces(reply)):
            state.count("mpreg_requests_total", outcome=outcome)
            state.report(RequestDone(frame.service, outcome, len(reply.path) - 1, duration_ns, frame.trace))
        pending.answer(Outcome(reply, duration_ns))


def send_back(state: NodeState, to: NodeId, endpoint: Endpoint | None, reply: ReplyFrame) -> None:
    """Send a reply to the node that the request came from: to its address, or else on the request's connection.

    A pool routes to a new member before that one has its `Welcome`, and for a moment after it has declined it. And a
    shortcut may come from any hub. So the sender may be in none of this node's pools.
    """
    endpoint = endpoint_back(state, to) or endpoint
    if endpoint is not None:
        state.send_to((endpoint,), REQUEST_CHANNEL, "routing", reply)


def endpoint_back(state: NodeState, node: NodeId) -> Endpoint | None:
    """Return the routing port of a previous hop, if it is a member."""
    address = state.address_of(node)
    return endpoint_of(address, "routing") if address is not None else None


def no_room(request_id: str, where: NodeId) -> ReplyFrame:
    """Return the error that replaces a dropped reply. It copies nothing from that reply, so it is always short."""
    return refusal(request_id, (where,), where, NO_ROOM, NO_ROOM.when)


def size_of(reply: ReplyFrame) -> int:
    """Return the approximate size of a reply in bytes."""
    texts = len(reply.id) + len(reply.message) + sum(map(len, reply.path))
    return len(reply.payload) + texts + OVERHEAD_BYTES
