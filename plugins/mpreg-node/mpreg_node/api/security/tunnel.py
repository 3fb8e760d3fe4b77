"""Calls between any two nodes with end-to-end mutual TLS, carried in two ordinary requests.

A request passes through kernels, whose inputs are recorded, and through other hubs. So secrets travel in a TLS session
of their own. It has the contexts of the transport, so the same certificates and revocations count.

    ClientHello                   ->
                                  <-  ServerHello, Certificate, Finished
    Certificate, Finished, call   ->
                                  <-  response
"""

import secrets
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any, NamedTuple

import anyio
from msgspec import MsgspecError, msgpack

from mpreg_client.connection.tls import reason_of
from mpreg_client.wire.services import SECURITY_TUNNEL
from mpreg_core.api.identity import Identity
from mpreg_core.api.messages import Request
from mpreg_core.errors import ForbiddenError, InvalidInputError, OverloadedError
from mpreg_core.ids import NodeId
from mpreg_core.sockets import certificate_of
from mpreg_core.toolbox.silence import BYTES_PER_S_MIN
from mpreg_node.api.running_node import RunningNode
from mpreg_node.api.security.messages import Call
from mpreg_node.security.pem_certificates import Certificates

TIMEOUT_S = 3.0
"""Timeout of each of the two requests, plus the time of its bytes on a thin link."""

HANDSHAKES_MAX = 256
"""Handshakes that wait for their second request. A further caller is refused, and retries."""

_ID_BYTES = 16
_READ_BYTES = 16 * 1024
_PUBLIC_KEY = bytes(32)


class Peer(NamedTuple):
    """The verified node at the other end. `chain` goes from its certificate up to the CA, in DER."""

    identity: Identity
    chain: tuple[bytes, ...]


class _Session:
    """One end of a TLS session in memory."""

    def __init__(self, tls: Certificates, *, is_server: bool) -> None:
        self.began_s = anyio.current_time()
        self._tls = tls
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        context = tls.incoming("membership") if is_server else tls.outgoing()
        self._end = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)

    def receive(self, records: bytes) -> bytes:
        """Advance the handshake, and return the plaintext in these records."""
        self._incoming.write(records)
        chunks = []
        with suppress(ssl.SSLWantReadError):
            self._end.do_handshake()
            while chunk := self._end.read(_READ_BYTES):
                chunks.append(chunk)
        return b"".join(chunks)

    def send(self, plaintext: bytes = b"") -> bytes:
        """Return the pending records of the handshake, and then those of the plaintext."""
        while plaintext:
            plaintext = plaintext[self._end.write(plaintext) :]
        return self._outgoing.read()

    def peer(self) -> Peer:
        certificate: Mapping[str, Any] = certificate_of(self._end) or {}
        identity = self._tls.identify(certificate)
        if identity is None or not identity.is_node:
            raise ForbiddenError("expected the certificate of a node")
        return Peer(identity, certificate["chain"])


class Tunnel:
    """Both ends of one node. `answer` handles a call. Its errors travel outside TLS, so they must hold no secret."""

    def __init__(self, node: RunningNode, answer: Callable[[Peer, Call], Awaitable[object]]) -> None:
        self._node = node
        self._answer = answer
        self._handshakes: dict[bytes, _Session] = {}
        node.add_handler(SECURITY_TUNNEL, self._on_request)

    async def call[T](self, node: NodeId, compose: Callable[[Peer], Call], kind: type[T]) -> T:
        """Verify a node, and then send it the result of `compose`. Raises `MpregError`."""
        with _mapped_errors():
            session, name = _Session(self._tls, is_server=False), secrets.token_bytes(_ID_BYTES)
            session.receive(b"")
            session.receive(await self._exchange(node, name + session.send()))
            peer = session.peer()
            if peer.identity.node != node:
                raise ForbiddenError(f"expected the certificate of node {node}, got that of {peer.identity.subject}")
            response = await self._exchange(node, name + session.send(msgpack.encode(compose(peer))))
            return msgpack.decode(session.receive(response), type=kind)

    async def _exchange(self, node: NodeId, records: bytes) -> bytes:
        timeout_s = TIMEOUT_S + len(records) // BYTES_PER_S_MIN
        reply = await self._node.commands.request(SECURITY_TUNNEL, records, target=node, timeout_s=timeout_s)
        return _as_bytes(reply.payload)

    async def _on_request(self, request: Request) -> bytes:
        if request.client or request.identity is not None:
            raise ForbiddenError(f"only nodes may call {SECURITY_TUNNEL}; use `mpreg security`")
        payload = _as_bytes(request.payload)
        name, records = payload[:_ID_BYTES], payload[_ID_BYTES:]
        with _mapped_errors():
            session = self._handshakes.pop(name, None)
            if session is None:
                return self._accept(name, records)
            plaintext = session.receive(records)
            response = await self._answer(session.peer(), msgpack.decode(plaintext, type=Call))
            session.peer()  # it may have been revoked meanwhile, and the response may have newer secrets
            return session.send(msgpack.encode(response))

    def _accept(self, name: bytes, hello: bytes) -> bytes:
        since_s = anyio.current_time() - 2 * TIMEOUT_S
        self._handshakes = {key: it for key, it in self._handshakes.items() if it.began_s > since_s}
        if len(self._handshakes) >= HANDSHAKES_MAX:
            raise OverloadedError(f"{HANDSHAKES_MAX} nodes are exchanging security settings with this one; retry")
        session = _Session(self._tls, is_server=True)
        session.receive(hello)
        self._handshakes[name] = session
        return session.send()

    @cached_property
    def _tls(self) -> Certificates:
        """Without keys and certificates, anybody who reaches the ports is a node. TLS then only encrypts."""
        if self._node.plan.tls is not None:
            return self._node.plan.tls
        from mpreg_node.security.derived_certificates import authorities_pem, certificate_file  # slow to import

        federation = self._node.plan.config.federation.name
        with certificate_file(_PUBLIC_KEY, federation, self._node.name) as file:
            tls = Certificates(file, file, None, federation)
        tls.trust(authorities_pem([_PUBLIC_KEY]))
        return tls


def _as_bytes(payload: object) -> bytes:
    if not isinstance(payload, bytes):
        raise InvalidInputError(f"{SECURITY_TUNNEL}: expected TLS records, got JSON")
    return payload


@contextmanager
def _mapped_errors() -> Iterator[None]:
    try:
        yield
    except ssl.SSLError as error:
        raise ForbiddenError(f"TLS failed: {getattr(error, 'verify_message', '') or reason_of(error)}") from None
    except (MsgspecError, ValueError) as error:
        raise InvalidInputError(f"{SECURITY_TUNNEL}: expected a message of a node: {error}") from None
