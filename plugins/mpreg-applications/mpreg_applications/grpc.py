"""A client of grpc.health.v1. It encodes the two messages directly, because a gRPC library would add megabytes."""

import struct
from collections.abc import Mapping
from urllib.parse import unquote, urlsplit

import anyio
from anyio.abc import ByteStream
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from mpreg_applications.network import VERIFIED, Network, Trust

RESPONSE_BYTES_MAX = 64
STATUSES = ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")


async def check_grpc(network: Network, address: str, trust: Trust = VERIFIED) -> str:
    """Call grpc.health.v1.Health/Check. An empty service name checks the whole server."""
    parts = urlsplit(address)
    is_tls = parts.scheme == "grpcs"
    headers = {
        ":method": "POST",
        ":scheme": "https" if is_tls else "http",
        ":authority": parts.netloc.rpartition("@")[2],
        ":path": "/grpc.health.v1.Health/Check",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    http = H2Connection(H2Configuration(header_encoding=None))
    http.initiate_connection()
    http.send_headers(1, [*headers.items()])
    http.send_data(1, health_request(parts.path.strip("/")), end_stream=True)
    stream = await network.connect(parts.hostname or "", parts.port or 0, alpn="h2" if is_tls else "", trust=trust)
    try:
        status = health_status(*await _response(http, stream))
    except anyio.EndOfStream:
        return "expected a gRPC response, but the server closed the connection; check the port, and grpc:// or grpcs://"
    finally:
        await anyio.aclose_forcefully(stream)
    return "" if status == "SERVING" else f"expected SERVING, got {status}"


async def _response(http: H2Connection, stream: ByteStream) -> tuple[bytes, dict[str, str]]:
    body, headers = b"", {}
    while len(body) < RESPONSE_BYTES_MAX:
        if data := http.data_to_send():
            await stream.send(data)
        for event in http.receive_data(await stream.receive()):
            if isinstance(event, events.ResponseReceived | events.TrailersReceived):
                headers.update({name.decode("latin-1"): value.decode("latin-1") for name, value in event.headers})
            elif isinstance(event, events.DataReceived):
                body += event.data
            elif isinstance(event, events.StreamEnded | events.StreamReset):
                return body, headers
    return body, headers


def health_request(service: str) -> bytes:
    """Encode a `HealthCheckRequest` in a gRPC frame: the compression flag, the length, and field 1, the name."""
    name = service.encode()
    length = bytes((len(name),)) if len(name) < 0x80 else bytes((len(name) & 0x7F | 0x80, len(name) >> 7))
    message = b"\x0a" + length + name if name else b""
    return b"\0" + struct.pack("!I", len(message)) + message


def health_status(response_body: bytes, headers: Mapping[str, str]) -> str:
    """Decode the status of a `HealthCheckResponse`. A failed call has none, but may have a reason in its headers."""
    if len(response_body) < 5:
        return unquote(headers.get("grpc-message", "")) or "no response from the health service"
    fields = response_body[5:]
    number = fields[1] if len(fields) == 2 and fields[0] == 0x08 else 0
    return STATUSES[number] if number < len(STATUSES) else f"status {number}"
