"""Non-blocking sockets on any backend, for transports and the client: connecting, waiting, TLS, what errors say."""

from mpreg_client.sockets.addresses import Address, SockAddr, digits, endpoint_of, resolve
from mpreg_client.sockets.dialing import dial
from mpreg_client.sockets.forks import not_inherited
from mpreg_client.sockets.places import connections_max, network_of
from mpreg_client.sockets.readiness import Readiness, end_of_turn, from_any_thread, running_asyncio_loop, send_all
from mpreg_client.sockets.secure import WOULD_BLOCK, end_writing, receive, secure
from mpreg_client.sockets.trouble import certificate_trouble, evidence_of, evidence_of_errno, reason_of

__all__ = [
    "WOULD_BLOCK",
    "Address",
    "Readiness",
    "SockAddr",
    "certificate_trouble",
    "connections_max",
    "dial",
    "digits",
    "end_of_turn",
    "end_writing",
    "endpoint_of",
    "evidence_of",
    "evidence_of_errno",
    "from_any_thread",
    "network_of",
    "not_inherited",
    "reason_of",
    "receive",
    "resolve",
    "running_asyncio_loop",
    "secure",
    "send_all",
]
