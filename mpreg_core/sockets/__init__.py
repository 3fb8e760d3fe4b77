"""Non-blocking sockets on any backend, for transports and the client: connecting, waiting, TLS, what errors say."""

from mpreg_core.frames.records import TOKEN_BYTES, join_in, with_offer, without_offer
from mpreg_core.sockets.addresses import Address, SockAddr, digits, endpoint_of, resolve
from mpreg_core.sockets.dialer import dial
from mpreg_core.sockets.errors import certificate_trouble, evidence_of, evidence_of_errno, reason_of
from mpreg_core.sockets.forks import not_inherited
from mpreg_core.sockets.keepalive import DropDetector, bound_retransmission, keep_alive, tcp_state
from mpreg_core.sockets.multiplexer import Multiplexer
from mpreg_core.sockets.peers import HANDSHAKE, begins_handshake, certificate_of, from_peer, to_node
from mpreg_core.sockets.pem_files import check_pem_sizes
from mpreg_core.sockets.quotas import connections_max, network_of
from mpreg_core.sockets.readiness import Readiness, end_of_turn, from_any_thread, running_asyncio_loop, send_all
from mpreg_core.sockets.secure import WOULD_BLOCK, end_writing, receive, secure
from mpreg_core.sockets.subflow import Subflow
from mpreg_core.sockets.writer import Writer

__all__ = [
    "HANDSHAKE",
    "TOKEN_BYTES",
    "WOULD_BLOCK",
    "Address",
    "DropDetector",
    "Multiplexer",
    "Readiness",
    "SockAddr",
    "Subflow",
    "Writer",
    "begins_handshake",
    "bound_retransmission",
    "certificate_of",
    "certificate_trouble",
    "check_pem_sizes",
    "connections_max",
    "dial",
    "digits",
    "end_of_turn",
    "end_writing",
    "endpoint_of",
    "evidence_of",
    "evidence_of_errno",
    "from_any_thread",
    "from_peer",
    "join_in",
    "keep_alive",
    "network_of",
    "not_inherited",
    "reason_of",
    "receive",
    "resolve",
    "running_asyncio_loop",
    "secure",
    "send_all",
    "tcp_state",
    "to_node",
    "with_offer",
    "without_offer",
]
