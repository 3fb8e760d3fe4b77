"""What a node reads of its earlier life."""

import pytest
from msgspec import msgpack

from mpreg_node.kernel.bindings import PersistentState, decode_remembered

OLD, NEW = PersistentState(3), PersistentState(4, keys={"global": (b"k",)})


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([], PersistentState()),
        ([msgpack.encode(OLD), msgpack.encode(NEW)], NEW),
        ([msgpack.encode(OLD), b"\xc1"], PersistentState()),
    ],
)
def test_the_last_record_counts_and_a_damaged_one_is_none(records, expected):
    assert decode_remembered(records) == expected
