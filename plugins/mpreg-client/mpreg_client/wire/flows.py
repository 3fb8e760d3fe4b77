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
from mpreg_core.names import INTERNAL

IN_ORDER = Flow()
OPERATIONS = BY_GRANTS - {ECHO, RENEW}


def request_flow(call: Hashable, service: str, priority: int, caller: Hashable) -> Flow:
    """One caller's requests keep their order, as do its operations on keys, locks and queues.

    They overtake only its requests with a negative priority. Other internal calls, such as renewals, depend on none of
    those. A tunnel has one in flight in each direction.
    """
    if service.startswith(INTERNAL) and service not in OPERATIONS:
        return Flow((call if service == GATEWAY_STREAM else caller, service), caller, "request", call)
    if priority < 0:
        return Flow((caller,), caller, "request", call, after=(caller,))
    return Flow(caller, caller, "request", call)


def flow_of(message: Struct, caller: Hashable = None) -> Flow:
    """Return the flow of a message. `caller` has made the call of a part, if that is known."""
    match message:
        case Part(call=call):
            return Flow(call, caller or call, "part")
        case Answer(kind="change"):
            return IN_ORDER
        case Answer(number=call) | Handled(call=call):
            return Flow(call, call)
        case ClientRequest():
            return request_flow(message.number, message.service, message.priority, None)
        case Call():
            return request_flow(message.call, message.service, message.priority, (message.path[:1], message.client))
        case CancelRequest(number=call) | CancelCall(call=call):
            return Flow(kind="request", call=call)
        case Done(id="") | ClientWelcome() | Pong(known=False):  # a client concludes that no call or answer follows
            return Flow(kind="barrier")
        case Ping() | Pong():
            return Flow(Ping, kind="request")
    return IN_ORDER
