"""Chunks in transit between two nodes: parts of a recording, and the bytes that a hub relays for an HTTP gateway.

Both nodes and all hubs between them record what they receive. The chunks would soon fill their rings, and evict the
incident. So an input log has zeros in the place of a chunk. Nodes only forward chunks, so a replay with zeros takes the
same decisions. The ring compresses the zeros to nearly nothing.

A gateway's chunks also have the headers of requests, with credentials. To search each frame would slow all requests,
so the small chunks get their zeros when the ring is read.
"""

from typing import Any

from msgspec import msgpack

from mpreg_client.wire.opaque import HEAD_BYTES, LENGTH_BYTES, MARK, is_read_by_nodes

FRAME_HEAD_BYTES = 2_048
"""In a frame, a chunk begins within so many bytes. To search a large payload costs more than to route it."""


def zero_chunks(data: bytes, within: int = 0) -> bytes:
    """Return the same bytes, with zeros for the content of each chunk. The first one begins `within` so many bytes."""
    begin = data.find(MARK, 0, within or None)
    if begin < 0:
        return data
    hollowed = bytearray(data)
    while begin >= 0:
        begin += HEAD_BYTES
        end = min(begin + int.from_bytes(data[begin - LENGTH_BYTES : begin]), len(data))
        if not is_read_by_nodes(data[begin : begin + 2]):
            hollowed[begin:end] = bytes(max(end - begin, 0))
        begin = data.find(MARK, end)
    return bytes(hollowed)


def zero_entries(entries: bytes) -> bytes:
    """Return the encoded entries of a segment with zeros for each chunk. No chunk reaches beyond its own frame."""
    return msgpack.encode(_zeroed(msgpack.decode(entries))) if MARK in entries else entries


def _zeroed(value: Any) -> Any:
    if type(value) is list:
        return [*map(_zeroed, value)]
    return zero_chunks(value, FRAME_HEAD_BYTES) if type(value) is bytes else value
