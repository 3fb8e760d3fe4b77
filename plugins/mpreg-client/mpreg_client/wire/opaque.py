"""Marks bulk content that nodes only forward. The flight recorder keeps zeros in its place."""

MARK = b"\xfepart of a recording\xff"
"""Prefix of a chunk; its length follows. It is not valid in JSON, so no value of a key is taken for a chunk."""

LENGTH_BYTES = 4
HEAD_BYTES = len(MARK) + LENGTH_BYTES


def frame_chunk(content: bytes) -> bytes:
    """Return a chunk with this content."""
    return MARK + len(content).to_bytes(LENGTH_BYTES) + content


def is_read_by_nodes(content: bytes) -> bool:
    """Return True for the start of a chunk that the recorder must keep: a call for tickets, its response, or a report.

    Nodes mark those too. They alone are MessagePack arrays that begin with an array.
    """
    return len(content) > 1 and content[0] >> 4 == 9 and (content[1] >> 4 == 9 or content[1] == 0xDC)
