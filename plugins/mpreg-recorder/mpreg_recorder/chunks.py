"""Chunks of a recording in transit between two nodes.

Both nodes and all hubs between them record what they receive. The chunks would soon fill their rings, and evict the
incident. So an input log has zeros in the place of a chunk. Nodes only forward chunks, so a replay with zeros takes the
same decisions. The ring compresses the zeros to nearly nothing.
"""

MARK = b"\xfepart of a recording\xff"
"""Prefix of a chunk; its length follows. It is not valid in JSON, so no value of a key is taken for a chunk."""

LENGTH_BYTES = 4
HEAD_BYTES = len(MARK) + LENGTH_BYTES


def frame_chunk(content: bytes) -> bytes:
    """Return a chunk with this content."""
    return MARK + len(content).to_bytes(LENGTH_BYTES) + content


def zero_chunks(data: bytes) -> bytes:
    """Return the same bytes, with zeros for the content of each chunk."""
    begin = data.find(MARK)
    if begin < 0:
        return data
    hollowed = bytearray(data)
    while begin >= 0:
        begin += HEAD_BYTES
        end = min(begin + int.from_bytes(data[begin - LENGTH_BYTES : begin]), len(data))
        hollowed[begin:end] = bytes(max(end - begin, 0))
        begin = data.find(MARK, end)
    return bytes(hollowed)
