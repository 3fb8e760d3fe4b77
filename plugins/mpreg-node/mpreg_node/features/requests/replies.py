"""How an answer goes back to the caller at this node, or to the node that handed the request on."""

from mpreg_client.wire.outcomes import ERRORS, HANDLER_FAILED, NO_ROOM
from mpreg_client.wire.services import UNCOUNTED
from mpreg_core.contracts.events import RequestDone
from mpreg_core.ids import NodeId
from mpreg_core.names import Endpoint
from mpreg_node.features.requests.frames import ReplyFrame
from mpreg_node.features.requests.pending import Outcome, Pending, refusal
from mpreg_node.kernel.state import NodeState
from mpreg_node.wire.channels import REQUEST_CHANNEL

OVERHEAD_BYTES = 600
"""What an answer takes beside its payload and its texts, about."""


def give(state: NodeState, pending: Pending, reply: ReplyFrame) -> None:
    """A request has its answer. Those of this node's own callers are counted."""
    if pending.previous is not None:
        send_back(state, pending.previous, pending.endpoint, reply)
    elif pending.answer is not None:
        duration_ns = state.now_ns - pending.started_ns
        outcome, frame = reply.code or "ok", pending.frame
        if reply.code and reply.code not in ERRORS:  # a handler may invent codes, and metrics keep each for ever
            outcome = HANDLER_FAILED.code
        if frame.service not in UNCOUNTED:
            state.count("mpreg_requests_total", outcome=outcome)
            state.emit(None, RequestDone(frame.service, outcome, len(reply.path) - 1, duration_ns, frame.trace))
        pending.answer(Outcome(reply, duration_ns))


def send_back(state: NodeState, to: NodeId, endpoint: Endpoint | None, reply: ReplyFrame) -> None:
    """Send a reply to the node that the request came from: to its address, or else on the request's connection.

    A pool routes to a new member before that one has its `Welcome`, and for a moment after it has declined it. So the
    sender may be in none of this node's pools.
    """
    address = state.address_of(to) or endpoint
    if address is not None:
        state.send((address,), REQUEST_CHANNEL, "routing", reply)


def no_room(request_id: str, where: NodeId) -> ReplyFrame:
    """What comes in place of an answer that was dropped. It has nothing of the answer, so it is always short."""
    return refusal(request_id, (where,), where, NO_ROOM, NO_ROOM.when)


def size_of(reply: ReplyFrame) -> int:
    """The bytes that an answer takes, about."""
    texts = len(reply.id) + len(reply.message) + sum(map(len, reply.path))
    return len(reply.payload) + texts + OVERHEAD_BYTES
