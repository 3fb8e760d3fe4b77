"""The affinity of a prompt, and its header."""

import pytest

from mpreg_core import Affinity, InvalidInputError, affinity_of
from mpreg_core.api.affinity import with_affinity
from mpreg_core.api.headers import encode_headers


def test_the_hashes_are_those_that_other_languages_compute():
    assert str(affinity_of("a" * 100)) == "100,64=ffe054fe7ae0"


@pytest.mark.parametrize("size", [64, 300, 5_000, 200_000])
def test_a_longer_prompt_shares_all_prefixes_and_they_cover_most_of_the_shorter_one(size):
    short, long = affinity_of("é" * size), affinity_of("é".encode() * size + b"more" * size)
    assert long.prefixes[: len(short.prefixes)] == short.prefixes
    assert short.cost == 2 * size
    assert short.prefixes[-1][0] >= 0.8 * short.cost


def test_the_header_of_any_prompt_is_short_and_can_be_read():
    affinity = affinity_of(bytes(20_000_000))
    assert Affinity.parse(str(affinity)) == affinity
    assert len(encode_headers(with_affinity({"a": "b"}, affinity))) < 1_400


@pytest.mark.parametrize(
    "text", ["", "x", "-1", "9,", "9,4=", "9,4=a,4=b", "9,5=a,4=b", "9,10=a", "9" * 13, "99" + ",1=a" * 65, "٣"]
)
def test_a_wrong_header_is_refused(text):
    with pytest.raises(InvalidInputError, match="affinity: expected"):
        Affinity.parse(text)


@pytest.mark.parametrize("wrong", ["a prompt", Affinity(5, (1, 2)), Affinity(5, ((1, "a b"),)), Affinity(1.5)])
def test_a_wrong_argument_is_refused(wrong):
    with pytest.raises(InvalidInputError, match="affinity: expected"):
        with_affinity(None, wrong)
