"""The trie finds the same patterns as `names.matches`, and looks at no others."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_client.messages import trie
from mpreg_client.messages.trie import TopicTrie
from mpreg_core.names import matches

patterns = st.tuples(st.lists(st.sampled_from("ab*"), max_size=4), st.sampled_from("ab*#")).map(
    lambda parts: ".".join((*parts[0], parts[1]))
)
topics = st.lists(st.sampled_from(["a", "a", "b", "b", "c", "", "*", "#"]), min_size=1, max_size=6).map(".".join)


@pytest.mark.slow
@settings(max_examples=300)
@given(changes=st.lists(patterns, max_size=40), asked=st.lists(topics, min_size=5, max_size=10))
def test_it_agrees_with_matches_while_patterns_come_and_go(changes, asked):
    """Each change adds a pattern, or removes it if it is there. In the end all have gone."""
    made, held = TopicTrie(), set()
    for pattern in changes * 2:
        if pattern in held:
            made.remove(pattern)
        else:
            made.put(pattern, "replaced")
            made.put(pattern, pattern)
        held ^= {pattern}
        for topic in (*asked, pattern.replace("*", "a").replace(".#", "")):
            assert sorted(made.match(topic)) == sorted(each for each in held if matches(each, topic)), topic
    assert (len(made), made._root) == (0, {})


def test_a_lookup_among_many_patterns_compares_few(monkeypatch):
    made, compared = TopicTrie(), []
    for number in range(3_000):
        for pattern in (f"jobs.{number}.x", f"jobs.{number}.#", f"*.{number}.x"):
            made.put(pattern, pattern)
    monkeypatch.setattr(trie, "matches", lambda *both: compared.append(both) or matches(*both))
    assert sorted(made.match("jobs.7.x")) == ["*.7.x", "jobs.7.#", "jobs.7.x"]
    assert len(compared) == 2
