"""An input log has zeros in the place of what nodes send each other of their recordings."""

import pytest

from mpreg_client.wire.opaque import HEAD_BYTES, MARK, frame_chunk
from mpreg_recorder.chunks import zero_chunks

HEAD = frame_chunk(b"secret")[:HEAD_BYTES]


@pytest.mark.parametrize(
    ("data", "hollowed"),
    [
        (b"a request", b"a request"),
        (b"a" + frame_chunk(b"secret") + b"b", b"a" + HEAD + bytes(6) + b"b"),
        (frame_chunk(b"secret") * 2, (HEAD + bytes(6)) * 2),
        (frame_chunk(frame_chunk(b"")), frame_chunk(bytes(HEAD_BYTES))),
        (frame_chunk(b"secret")[:-2], HEAD + bytes(4)),  # somebody else wrote these, to do harm
        (MARK + b"\xff", MARK + b"\xff"),
    ],
)
def test_only_the_content_of_parts_is_left_out(data, hollowed):
    assert zero_chunks(data) == zero_chunks(hollowed) == hollowed
