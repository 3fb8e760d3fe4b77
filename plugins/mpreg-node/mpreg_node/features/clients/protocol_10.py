"""The key calls of a client of protocol 10. It leaves `consistency` out where its program means `eventual`."""

from contextlib import suppress

import msgspec
from msgspec import structs

from mpreg_client.wire.frames import ClientRequest
from mpreg_client.wire.services import DELETE, GET, LIST, PUT, DeleteCall, GetCall, ListCall, PutCall
from mpreg_core.errors import MpregError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_node.features.state.replication import Replication

_CALLS: dict[str, type[GetCall | PutCall | DeleteCall | ListCall]] = {
    GET: GetCall,
    PUT: PutCall,
    DELETE: DeleteCall,
    LIST: ListCall,
}


def with_consistency(request: ClientRequest, replication: Replication) -> ClientRequest:
    """Name the consistency that the client means. Its put still follows a key that is linearizable."""
    if kind := _CALLS.get(request.service):
        with suppress(*DECODE_ERRORS, MpregError):  # the handler says what is wrong
            call = msgspec.json.decode(request.payload, type=kind)
            if call.consistency is None and not _writes_decided_key(call, replication):
                call.consistency = "eventual"
                return structs.replace(request, payload=msgspec.json.encode(call))
    return request


def _writes_decided_key(call: object, replication: Replication) -> bool:
    if not isinstance(call, PutCall):
        return False
    return replication.store.consistency(replication.scopes.full(call.scope, call.key)) == "linearizable"
