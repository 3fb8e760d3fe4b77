"""The filter of names: it never misses one, and it lets few strangers pass."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mpreg_node.wire.bloom import Bloom


@pytest.mark.slow
@given(st.sets(st.text(max_size=9), max_size=20), st.sets(st.text(max_size=9), max_size=20))
def test_a_filter_has_all_that_was_added_to_it_or_to_one_that_was_merged_in(ours: set[str], theirs: set[str]) -> None:
    one, other = Bloom(64), Bloom(64)
    for name in ours:
        one.add(name)
    for name in theirs:
        other.add(name)
    sent = Bloom(64, one.content())
    assert all(name in sent for name in ours)
    sent.merge(other.content())
    assert all(name in sent for name in ours | theirs)


@pytest.mark.slow
def test_thirteen_bits_a_name_let_one_stranger_in_two_hundred_pass() -> None:
    names = Bloom(13 * 1_000 // 8)
    for number in range(1_000):
        names.add(f"service-{number}")
    strangers = sum(f"other-{number}" in names for number in range(10_000))
    assert 10 < strangers < 100


def test_a_filter_of_nothing_has_nothing_and_sends_nothing() -> None:
    assert Bloom(64).content() == b""
    assert "" not in Bloom(64)


def test_a_name_has_the_same_bits_at_nodes_of_every_version() -> None:
    names = Bloom(32)
    names.add("billing")
    assert names.content().hex() == "00100000000000000100000000000000001000000020"
