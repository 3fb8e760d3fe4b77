"""The flows of the frames between a client and its hub: which frames keep their order on a congested connection."""

from collections.abc import Hashable

from msgspec import Struct

from mpreg_client.wire.frames import (
    Answer,
    Call,
    CancelCall,
    CancelRequest,
    ClientRequest,
    ClientWelcome,
    Done,
    Handled,
    Part,
    Ping,
    Pong,
)
from mpreg_client.wire.services import BY_GRANTS, ECHO, GATEWAY_STREAM, RENEW
from mpreg_core.contracts.transport import Flow

IN_ORDER = Flow()
OPERATIONS = BY_GRANTS - {ECHO, RENEW}


def request_flow(call: Hashable, service: str, caller: Hashable) -> Flow:
    """One caller's requests to one service keep their order. So do all its operations on keys, locks and queues.

    A renewal depends on nothing in flight, and a tunnel has one call in flight in each direction.
    """
    if service == GATEWAY_STREAM:
        return Flow((call, service), caller, "request", call)
    return Flow(caller if service in OPERATIONS else (caller, service), caller, "request", call)


def flow_of(message: Struct, caller: Hashable = None) -> Flow:
    """Return the flow of a message. `caller` has made the call of a part, if that is known."""
    match message:
        case Part(call=call):
            return Flow(call, caller or call, "part")
        case Answer(number=call) | Handled(call=call):
            return Flow(call, call)
        case ClientRequest():
            return request_flow(message.number, message.service, None)
        case Call():
            return request_flow(message.call, message.service, (message.path[:1], message.client))
        case CancelRequest(number=call) | CancelCall(call=call):
            return Flow(kind="request", call=call)
        case Done(id="") | ClientWelcome() | Pong(known=False):  # a client concludes that no call or answer follows
            return Flow(kind="barrier")
        case Ping() | Pong():
            return Flow(Ping, kind="request")
    return IN_ORDER
