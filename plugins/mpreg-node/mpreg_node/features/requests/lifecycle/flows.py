"""The flows of a node's frames on the routing plane: which frames keep their order on a congested connection."""

from collections.abc import Hashable, Mapping

from msgspec import Struct

from mpreg_client.wire.flows import IN_ORDER, flow_of, request_flow
from mpreg_client.wire.frames import TO_CLIENT, Answer, Call, Part
from mpreg_core.contracts.transport import Flow
from mpreg_core.frames.codec import CLIENT_CHANNEL, DECODE_ERRORS, channel_decoder, channel_head
from mpreg_node.features.requests.lifecycle.frames import CancelFrame, PartFrame, ReplyFrame, RequestFrame
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.kernel.ingress import HEAD_BYTES
from mpreg_node.wire.channels import REQUEST_CHANNEL

_MESSAGES = {
    channel_head(REQUEST_CHANNEL): (RequestFrame, ReplyFrame, CancelFrame, PartFrame),
    channel_head(CLIENT_CHANNEL): TO_CLIENT,
}


def flow_of_frame(frame: bytes, requests: Mapping[str, PendingRequest]) -> Flow:
    """Return the flow of a frame that this node sends. `requests` are those in flight here.

    A program may publish or write a key, and then call a subscriber or a watcher, or reply to it. So a client gets its
    earlier messages and changes first.
    """
    try:
        message = channel_decoder(_MESSAGES[frame[:HEAD_BYTES]])(frame).body
    except (KeyError, *DECODE_ERRORS):
        return IN_ORDER
    flow = _flow_of(message, requests)
    if isinstance(message, Call | Part) or (isinstance(message, Answer) and not message.kind):
        return flow._replace(after=(*flow.after, IN_ORDER.key))
    return flow


def _flow_of(message: Struct, requests: Mapping[str, PendingRequest]) -> Flow:
    match message:
        case PartFrame(id=call) | Part(call=str(call)):
            return Flow(call, _caller_of(requests.get(call)) or call, "part")
        case ReplyFrame(id=call):
            return Flow(call, call)
        case RequestFrame():
            return request_flow(message.id, message.service, message.priority, (message.path[:1], message.client))
        case CancelFrame(id=call):
            return Flow(kind="request", call=call)
    return flow_of(message)


def _caller_of(request: PendingRequest | None) -> Hashable:
    return request and (request.path[:1], request.envelope.client)
