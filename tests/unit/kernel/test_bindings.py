"""What a node reads of its earlier life."""

import pytest
from msgspec import msgpack

from mpreg_core import StorageError
from mpreg_node.kernel.bindings import PersistentState, decode_remembered

OLD, NEW = PersistentState(3), PersistentState(4, keys={"global": (b"k",)})


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([], PersistentState()),
        ([msgpack.encode(OLD), msgpack.encode(NEW)], NEW),
    ],
)
def test_the_last_record_counts(records, expected):
    assert decode_remembered(records) == expected


def test_a_last_record_that_cannot_be_decoded_is_an_error():
    with pytest.raises(StorageError, match="node, record 1: cannot decode this record"):
        decode_remembered([msgpack.encode(OLD), b"\xc1"])
