"""Large messages are repeated when a ping shows that they were lost, and not by a timer."""

import pytest
from quorum_story import OTHERS, S, Story, member

from mpreg_consensus_quorum.messages import (
    Accept,
    Fetch,
    Inventory,
    InventoryEntry,
    InventoryRequest,
    Ping,
    Pong,
    Prepare,
)
from mpreg_core import DATAGRAM_BYTES_MAX, Proposal


def propose(me: Story, size: int = DATAGRAM_BYTES_MAX + 1) -> Story:
    return me.do("on_proposal", Proposal("large", "k", bytes(size), "me", 0, 60 * S))


def late_accept(me: Story, size: int = DATAGRAM_BYTES_MAX + 1) -> Story:
    """Only `a` has voted."""
    propose(me, size).promise("a", "b").vote("a").sent()
    return me


def receivers(me: Story, kind: type) -> list[str]:
    return sorted(node for to, _ in me.sent(kind) for node in to)


@pytest.mark.parametrize(("size", "kind"), [(DATAGRAM_BYTES_MAX, Accept), (DATAGRAM_BYTES_MAX + 1, Ping)])
def test_a_late_voter_gets_a_small_value_again_and_a_ping_for_a_large_one(me: Story, size: int, kind: type) -> None:
    sent = late_accept(me, size).wait(0.7).sent(Accept, Ping)
    assert [(to, type(it)) for to, it in sent] == [(("b", "c", "d"), kind)]


def test_pings_come_ever_more_seldom(me: Story) -> None:
    late_accept(me)
    waits = [me.next_sent(Ping)[0] for _ in range(3)]
    assert waits[2] > 2 * waits[0]


def test_a_pong_without_the_vote_before_it_brings_the_value_once_more(me: Story) -> None:
    _, ping = late_accept(me).next_sent(Ping)
    assert receivers(me.hear("b", Pong(ping.number - 1)), Accept) == [], "it is older than the request"
    assert receivers(me.hear("a", Pong(ping.number)), Accept) == [], "it has voted"
    assert receivers(me.hear("b", Pong(ping.number)), Accept) == ["b"]
    assert receivers(me.hear("b", Pong(ping.number)), Accept) == []
    assert me.vote("b").ends() == [("large", "committed")]


def test_the_pong_of_a_slow_link_counts_although_later_pings_have_left(me: Story) -> None:
    _, first = late_accept(me).next_sent(Ping)
    me.next_sent(Ping)
    assert receivers(me.hear("b", Pong(first.number)), Accept) == ["b"]


def test_a_large_value_of_round_zero_that_was_lost_takes_a_higher_ballot(me: Story) -> None:
    me.propose("first").promise("a", "b").vote("a", "b")
    propose(me).vote("a", instance=2).sent()
    _, ping = me.next_sent(Ping)
    assert me.hear("a", Pong(ping.number)).sent(Prepare, Accept) == []
    ((to, prepare),) = me.hear("b", Pong(ping.number)).sent(Prepare, Accept)
    assert (to, type(prepare), prepare.instance) == (OTHERS, Prepare, 2)


def test_a_small_value_of_round_zero_that_is_late_takes_a_higher_ballot(me: Story) -> None:
    me.propose("first").promise("a", "b").vote("a", "b")
    me.propose("second").sent()
    assert [type(it) for _, it in me.wait(0.7).sent(Prepare, Accept)] == [Prepare]


def asked_for_a_page(me: Story) -> Story:
    """`a` has sent the first page of its inventory to a read, and its second one is lost."""
    me.do("on_read", "read", 60 * S)
    request = next(it for to, it in me.sent(InventoryRequest) if "a" in to)
    me.hear("a", Inventory(request.nonce, 1, 0, 1, True, (InventoryEntry("k", 0, None, 1),)))
    assert receivers(me, InventoryRequest) == ["a"]
    return me


def test_a_page_is_requested_again_only_when_a_pong_shows_that_it_is_lost(me: Story) -> None:
    sent = asked_for_a_page(me).wait(3).sent(InventoryRequest, Ping)
    to_a = [it for to, it in sent if "a" in to]
    assert {type(it) for it in to_a} == {Ping}
    assert receivers(me.hear("a", Pong(to_a[0].number - 1)), InventoryRequest) == []
    assert receivers(me.hear("a", Pong(to_a[0].number)), InventoryRequest) == ["a"]


def test_no_page_is_awaited_from_a_member_that_has_failed_since(me: Story) -> None:
    asked_for_a_page(me).do("on_members", [member("a", "failed")]).do("on_members", [member("a")])
    assert "a" in receivers(me.wait(3), InventoryRequest)


def test_a_member_that_answers_pings_stays_the_source_of_its_decisions(me: Story) -> None:
    entries = tuple(InventoryEntry(f"k{number}", 1, None, 1) for number in range(2))
    me.hear("a", Inventory(0, 1, 0, 2, False, entries))
    assert receivers(me, Fetch) == ["a"]
    for _ in range(40):
        me.wait(0.1).hear("a", Pong(0))  # it was sent before the request, which is still on its way
    assert receivers(me, Fetch) == []
    assert {*receivers(me.wait(10), Fetch)} - {"a"}


def test_a_key_that_a_member_did_not_send_is_requested_at_once_only_after_news_of_it(me: Story) -> None:
    def reports(voter: str, since: int) -> list[str]:
        return receivers(
            me.hear(voter, Inventory(0, 1, since, since + 1, False, (InventoryEntry("k", 1, None, 1),))), Fetch
        )

    assert reports("a", 0) == ["a"]
    me.hear("a", Pong(99))
    assert (reports("a", 1), reports("b", 0)) == ([], ["b"])
