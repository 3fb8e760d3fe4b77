"""The two messages of grpc.health.v1, encoded directly, because a gRPC library would add megabytes."""

import struct
from collections.abc import Mapping
from urllib.parse import unquote

STATUSES = ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")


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
