"""What a node tells of its subscribers' wishes: never too little, and exact while they are few."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_core.errors import InvalidInputError, OverloadedError
from mpreg_core.limits import INTEREST_GROUPS_MAX
from mpreg_core.names import matches
from mpreg_node.features.messages import interests
from mpreg_node.features.messages import subscribers as local_subscribers
from mpreg_node.features.messages.interests import FILTER_BYTES, MemberInterests, check_row, key_of, record_of
from mpreg_node.features.messages.records import TOPIC_CHARACTERS_MAX, InterestRecord
from mpreg_node.features.messages.routes import Routes
from mpreg_node.features.messages.subscribers import Subscribers

words = st.sampled_from(["a", "b", "*"])
patterns = st.tuples(st.lists(words, min_size=1, max_size=3), st.sampled_from(["", ".#"])).map(
    lambda parts: ".".join(parts[0]) + parts[1]
)
subscribers = st.lists(st.tuples(patterns, st.sampled_from(["", "", "q", "r"])), max_size=12)
TOPICS = ["a", "b", "a.a", "a.b", "b.a", "a.b.a", "b.b.b", "c.a", "a.c.b.b"]


def subscribed(wishes):
    local = Subscribers()
    return local, {local.add(pattern, queue): (pattern, queue) for pattern, queue in wishes}


@pytest.mark.slow
@pytest.mark.parametrize("named", [0, 64], ids=["as a filter", "by name"])
@settings(max_examples=30)
@given(here=subscribers)
def test_whoever_hears_a_record_knows_who_wants_a_topic(named, here):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(interests, "INTEREST_PATTERNS_MAX", named)
        rows = MemberInterests(record_of("n", 1, 1, here)).rows
    routes = Routes()
    routes.apply("n", rows, rows)
    for topic in TOPICS:
        wanted = {queue for pattern, queue in here if matches(pattern, topic)}
        assert {queue for queue, _ in routes.groups(topic)} == wanted - {""}
        if named:
            assert bool(routes.wanting(topic, "")) == ("" in wanted)
        else:
            assert routes.wanting(topic, "") or "" not in wanted, "a filter may say yes too often, but never no"
    if not any(pattern.startswith(("*", "#")) for pattern, _ in here):
        assert not routes.wanting("nobody.wants", "")


@pytest.mark.slow
@settings(max_examples=50)
@given(changes=st.lists(st.tuples(st.sampled_from("mn"), patterns, st.sampled_from(["", "q", "r s"])), max_size=30))
def test_routes_follow_rows_that_come_and_go(changes):
    """Each change adds a row, or removes it if it is there. At the end all are removed."""
    routes, held = Routes(), set()

    def toggle(node, pattern, queue):
        held.symmetric_difference_update({(node, pattern, queue)})
        routes.apply(node, [key_of(pattern, queue)], {key_of(p, q): b"" for n, p, q in held if n == node})
        for topic in TOPICS:
            wanted = {(q, n) for n, p, q in held if matches(p, topic)}
            assert set(routes.groups(topic)) == {each for each in wanted if each[0]}
            assert routes.wanting(topic, queue) == {n for q, n in wanted if q == queue}

    for change in (*changes, *changes[::-1]):
        toggle(*change)
    assert len(routes._trie) == 0


@pytest.mark.parametrize(
    ("key", "row"),
    [("a..b", b""), ("a ", b""), (" q", b""), ("a", b"x"), ("a " + "q" * 256, b""), ("", bytes(FILTER_BYTES + 1))],
)
def test_a_row_that_no_node_writes_is_refused(key, row):
    with pytest.raises(ValueError, match="expected"):
        check_row(key, row)


def test_what_is_no_pattern_in_a_record_does_not_get_into_tables():
    assert MemberInterests(InterestRecord("n", 1, 1, ("a", "", "a b"), (("a..b", "q"), ("b", "q")))).rows == {
        "a": b"",
        "b q": b"",
    }


@pytest.mark.slow
@settings(max_examples=30)
@given(wishes=subscribers, leaving=st.randoms(use_true_random=False))
def test_subscribers_that_go_leave_nothing_behind(wishes, leaving):
    local, members = subscribed(wishes)
    tokens = sorted(members)
    leaving.shuffle(tokens)
    for token in tokens:
        for topic in TOPICS:
            assert local.queues(topic) == {queue for p, queue in members.values() if matches(p, topic)} - {""}
        assert len(local) == len(members)
        assert sorted(local.interests()) == sorted(set(members.values()))
        local.remove(token)
        del members[token]
    assert (len(local), len(local._by_pattern)) == (0, 0)


def test_the_members_of_a_group_take_turns_and_only_with_topics_that_they_want():
    local, members = subscribed([("a.*", "q"), ("a.*", "q"), ("b", "q"), ("a.*", "r"), ("a.b", "")])
    first, second, third, *_ = members
    assert [local.choose("q", "a.b") for _ in range(4)] == [first, second, first, second]
    assert [local.choose("q", "b") for _ in range(2)] == [third, third]
    assert local.choose("q", "c") is None


def test_a_record_names_so_many_groups_and_no_more():
    local, _ = subscribed([("a", f"q{number:03}") for number in range(INTEREST_GROUPS_MAX + 1)])
    assert len(record_of("n", 1, 1, local.interests()).groups) == INTEREST_GROUPS_MAX


@pytest.mark.parametrize(
    ("pattern", "queue", "error"),
    [
        ("a" * TOPIC_CHARACTERS_MAX, "q" * TOPIC_CHARACTERS_MAX, None),
        ("a" * (TOPIC_CHARACTERS_MAX + 1), "", InvalidInputError),
        ("a", "q" * (TOPIC_CHARACTERS_MAX + 1), InvalidInputError),
        ("a..b", "", InvalidInputError),
        ("", "", InvalidInputError),
    ],
)
def test_a_pattern_and_a_queue_are_checked(pattern, queue, error):
    local = Subscribers()
    if error is None:
        assert local.add(pattern, queue)
        return
    with pytest.raises(error):
        local.add(pattern, queue)
    assert len(local) == 0


def test_a_node_holds_so_many_subscriptions_and_no_more(monkeypatch):
    monkeypatch.setattr(local_subscribers, "SUBSCRIPTIONS_MAX", 2)
    local, _ = subscribed([("a", ""), ("a", "q")])
    with pytest.raises(OverloadedError):
        local.add("a", "")
    local.remove(1)
    assert local.add("a", "") == 3
