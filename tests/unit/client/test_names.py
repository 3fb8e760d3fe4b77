"""Names: what may be an id, a topic or a pattern."""

import pytest

from mpreg_core.names import Endpoint, is_id, is_pattern, is_topic


@pytest.mark.parametrize(
    ("text", "as_id", "as_topic", "as_pattern"),
    [
        ("a-1.B_2", True, True, True),
        ("a" * 63, True, True, True),
        ("a" * 64, False, True, True),
        ("-a", False, True, True),
        ("\u00e9", False, True, True),
        ("", False, False, False),
        ("a b", False, False, False),
        ("a..b", True, False, False),
        ("a.*.b", False, False, True),
        ("a.#", False, False, True),
        ("#", False, False, True),
        ("#.a", False, False, False),
        ("a*", False, False, False),
        ("a.>", False, True, False),
        ("a>b", False, True, True),
    ],
)
def test_ids_topics_and_patterns_have_their_own_forms(text, as_id, as_topic, as_pattern):
    assert (is_id(text), is_topic(text), is_pattern(text)) == (as_id, as_topic, as_pattern)


def test_an_address_of_ipv6_is_written_in_brackets():
    assert [str(Endpoint(host, 7)) for host in ("hub", "::1")] == ["hub:7", "[::1]:7"]
