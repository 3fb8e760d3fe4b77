"""Only who has a pool's key can make a datagram that its members take."""

import pytest

from mpreg_core.frames.codec import decode_frame, encode_body, encode_frame
from mpreg_node.features.operations.spread import Received
from mpreg_node.wire.seal import KEY_BYTES, Sealer

OLD, NEW, OTHER = (letter * KEY_BYTES for letter in (b"o", b"n", b"x"))
BODY = encode_body(Received("probe", "a"))
SEALED = Sealer(77, "a", [OLD]).frame(BODY)


def test_a_sealed_datagram_is_an_envelope_like_any_other():
    envelope = decode_frame(SEALED)
    assert (envelope.source, bytes(envelope.body)) == ("a", BODY)
    assert len(SEALED) == len(encode_frame(1 << 31, "a", BODY)) + 4


@pytest.mark.parametrize(
    ("channel", "keys", "known"),
    [
        (77, [OLD], True),
        (77, [NEW, OLD], True),
        (77, [NEW], False),
        (78, [OLD], False),
    ],
    ids=["the same key", "one of several", "another key", "another machine of the pool"],
)
def test_the_seal_says_that_the_sender_has_a_key_of_the_pool(channel, keys, known):
    assert Sealer(channel, "b", keys).knows(SEALED) is known


def test_whatever_is_changed_breaks_the_seal():
    receiver = Sealer(77, "b", [OLD])
    for place in range(len(SEALED)):
        changed = bytearray(SEALED)
        changed[place] ^= 1
        assert not receiver.knows(bytes(changed))
        assert not receiver.knows(SEALED[:place])
    assert not receiver.knows(SEALED + b"\0")
    assert not receiver.knows(encode_frame(77, "a", BODY))


def test_a_pool_that_changes_its_key_still_knows_the_old_one():
    sealer = Sealer(77, "b", [OLD])
    sealer.use([OTHER, OLD])
    assert sealer.knows(SEALED)
    assert Sealer(77, "a", [OTHER]).knows(sealer.frame(BODY))
