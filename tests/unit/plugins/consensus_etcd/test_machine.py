"""The engine step by step: what it asks, and what it makes of the answers."""

from random import Random

import pytest

from mpreg_consensus_etcd.machine import Etcd
from mpreg_consensus_etcd.messages import (
    Changes,
    Entry,
    Failure,
    HistoryCompacted,
    KeyMissing,
    Load,
    Page,
    Progress,
    Record,
    Watch,
    Write,
    WriteProbe,
)
from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_core import Address, Ask, ConsensusContext, Decided, Member, Proposal, Speaks, ns

S = ns(1)


def member(name, engine="etcd", status="alive"):
    """A member of the pool."""
    return Member(
        id=name,
        incarnation=1,
        status=status,
        tier="cluster",
        region="r",
        address=Address("h", 1, 2, 3, 4),
        started_ms=0,
        speaks=(Speaks("consensus", engine, 1, 1),),
    )


def proposal(name, key="k", **more):
    return Proposal(name, key, name.encode(), "me", 0, 5 * S, **more)


def entry(made, revision, index=1):
    """A key of etcd that holds a decision."""
    return Entry(made.key, revision, Record(index, made))


class Desk:
    """An engine that has loaded an empty pool at revision 10. Each call gives what it asks and tells, in short."""

    def __init__(self, **options):
        context = ConsensusContext(member("me"), "p", "local", Random(1), 0, (), bytes, federation="f")
        self.engine, self.now_ns = Etcd(context, EtcdOptions(**options)), 0
        assert self.wait(0) == [Load()]
        assert self.hear(Page("", 10, (), "")) == [Watch(10, 1)]
        assert self.hear(Progress(1, 0, 10)) == []

    def seen(self, effects):
        shown = []
        for effect in effects:
            if isinstance(effect, Ask):
                shown.append(effect.question)
            elif isinstance(effect.event, Decided):
                shown.append((effect.event.proposal, effect.event.status, effect.event.index))
            else:
                shown.append((effect.event.read, effect.event.ok))
        return shown

    def propose(self, made):
        return self.seen(self.engine.on_proposal(self.now_ns, made))

    def read(self, name, timeout_s=5):
        return self.seen(self.engine.on_read(self.now_ns, name, timeout_s * S))

    def hear(self, answer):
        return self.seen(self.engine.on_answer(self.now_ns, answer))

    def wait(self, seconds):
        self.now_ns += round(seconds * S)
        return self.seen(self.engine.on_deadline(self.now_ns))


@pytest.fixture
def desk():
    return Desk()


def test_a_proposal_is_written_and_the_news_decide_it(desk):
    made = proposal("a", above=6)
    assert desk.propose(made) == [Write(0, Record(7, made), compacted=0)]
    assert desk.propose(made) == []
    assert desk.hear(Changes(10, 11, (entry(made, 11, 7),))) == [("a", "committed", 7)]
    assert desk.hear(Changes(10, 11, (entry(made, 11, 7),))) == []


def test_if_another_write_was_first_the_proposal_goes_behind_it(desk):
    made, rival = proposal("a"), proposal("b")
    desk.propose(made)
    assert desk.hear(Changes(10, 11, (entry(rival, 11, 5),))) == [("b", "committed", 5), Write(11, Record(6, made))]


def test_a_proposal_with_a_condition_is_rejected_if_it_cannot_hold_any_more(desk):
    made, rival, free = proposal("a", after=0), proposal("b"), proposal("c", after=7)
    assert desk.propose(made) == [Write(0, Record(1, made), compacted=0)]
    assert desk.propose(free) == []  # one after the other
    heard = desk.hear(Changes(10, 11, (entry(rival, 11, 5),)))
    assert heard == [("b", "committed", 5), ("a", "rejected", 5), Write(11, Record(6, free))]


def test_what_gets_no_answer_is_asked_again_and_ends_in_time(desk):
    made = proposal("a")
    desk.propose(made)
    assert desk.engine.next_deadline() == desk.now_ns + S // 2
    assert desk.wait(0.5) == [Watch(10, 2), Write(0, Record(1, made), compacted=0)]
    assert desk.wait(4.5) == [Watch(10, 3), ("a", "timeout", 0)]
    assert desk.hear(Changes(10, 11, (entry(made, 11),))) == [("a", "committed", 1)]


def test_a_gap_in_the_news_is_closed(desk):
    assert desk.hear(Changes(12, 13, ())) == []  # the others may only be late
    assert desk.hear(Changes(10, 11, ())) == []
    assert desk.wait(0.01) == [Watch(11, 2, again=True)]


def test_after_lost_history_nobody_knows_whether_an_overwritten_proposal_was_decided(desk):
    doubtful, safe, late = proposal("a"), proposal("b", "other"), proposal("c", "third")
    for made in (doubtful, safe):
        desk.propose(made)
    assert desk.hear(HistoryCompacted(9)) == []  # about an earlier question
    assert desk.hear(HistoryCompacted(10)) == [Load()]
    assert desk.propose(late) == []
    rival = entry(proposal("d"), 50, 9)
    assert desk.hear(Page("", 60, (rival,), "k")) == [("d", "committed", 9), Load("k")]
    assert desk.hear(Page("", 60, (rival,), "k")) == []
    heard = desk.hear(Page("k", 61, (), ""))
    assert heard == [Write(0, Record(1, late), compacted=0), Watch(60, 2)]
    assert desk.wait(1) == [
        Watch(60, 3),
        Write(0, Record(1, safe), compacted=0),
        Write(0, Record(1, late), compacted=0),
    ]
    assert ("a", "timeout", 0) in desk.wait(4)


def test_a_page_may_be_newer_than_the_news_after_it():
    desk = Desk()
    desk.hear(HistoryCompacted(10))
    newer, older = proposal("new"), proposal("old")
    assert desk.hear(Page("", 20, (entry(newer, 22, 4),), "")) == [("new", "committed", 4), Watch(20, 2)]
    assert desk.hear(Changes(20, 21, (entry(older, 21, 3),))) == []
    made = proposal("a")
    assert desk.propose(made) == [Write(22, Record(5, made))]


def test_a_key_that_somebody_removed_is_written_anew(desk):
    desk.hear(Changes(10, 11, (entry(proposal("a"), 11, 3),)))
    made = proposal("b")
    assert desk.propose(made) == [Write(11, Record(4, made))]
    assert desk.hear(KeyMissing("k", 11)) == [Write(0, Record(1, made), compacted=0)]
    desk.hear(Changes(11, 12, (entry(made, 12, 1),)))
    assert desk.hear(Changes(12, 13, (Entry("k", 13, None),))) == []
    assert desk.propose(proposal("c")) == [Write(0, Record(1, proposal("c")), compacted=0)]


def test_a_read_waits_for_all_that_was_written_before_it(desk):
    assert desk.read("r1") == [Watch(10, 2)]
    assert desk.read("r2") == []  # it began after the question
    assert desk.hear(Progress(2, 12, 12)) == [Watch(10, 3)]
    assert desk.hear(Progress(3, 12, 12)) == []
    assert desk.hear(Changes(10, 12, ())) == [("r1", True), ("r2", True)]
    assert desk.read("r3", 1) == [Watch(12, 4)]
    assert desk.wait(1) == [Watch(12, 5), ("r3", False)]


def test_the_revision_moves_on_while_only_others_write(desk):
    desk.hear(Progress(1, 7, 500))
    assert desk.wait(2) == [Watch(500, 2)]


def test_health_says_what_is_wrong_until_it_works_again(desk):
    assert desk.engine.health() == ""
    desk.hear(Failure("it has no space left", writing=True))
    desk.hear(Progress(1, 7, 10))
    assert desk.engine.health() == "etcd at http://127.0.0.1:2379: it has no space left"
    assert WriteProbe() in desk.wait(2)
    desk.hear(Changes(10, 11, ()))
    assert desk.engine.health() == ""
    desk.hear(Failure("it has no leader", writing=False))
    assert "no leader" in desk.engine.health()
    desk.hear(Progress(1, 7, 11))
    assert desk.engine.health() == ""
    desk.wait(5.5)
    assert "it does not respond" in desk.engine.health()


def test_health_reports_a_broken_watch_although_other_requests_work(desk):
    desk.hear(Progress(1, 7, 10, "its watch delivers no changes"))
    desk.hear(Changes(10, 11, ()))
    assert desk.engine.health().endswith("its watch delivers no changes")
    desk.hear(Progress(1, 11, 11))
    assert desk.engine.health() == ""


def test_while_most_members_use_another_engine_nothing_is_decided(desk):
    desk.engine.on_members(0, [member("me"), member("b", "raft"), member("c", "raft")])
    made = proposal("a")
    assert desk.propose(made) == []
    assert desk.read("r") == [Watch(10, 2)]
    assert desk.hear(Progress(2, 0, 10)) == []
    assert desk.engine.health().startswith("most members use another engine")
    desk.engine.on_members(0, [member("b", "raft", "left")])
    assert desk.engine.health() == ""
    assert desk.wait(0.5) == [Watch(10, 3), Write(0, Record(1, made), compacted=0)]
    assert desk.hear(Progress(3, 0, 10)) == [("r", True)]


def test_there_is_a_limit_for_all_that_waits():
    desk = Desk(max_proposals=1)
    desk.propose(proposal("a"))
    assert desk.propose(proposal("b")) == [("b", "rejected", 0)]
    desk.read("r1")
    assert desk.read("r2") == [("r2", False)]
    assert [view.status for view in desk.engine.proposals()] == ["rejected", "pending"]


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"endpoints": ["127.0.0.1:2379"]}, "expected endpoints as http://HOST:PORT"),
        ({"endpoints": ["http://etcd:port"]}, "expected endpoints as http://HOST:PORT"),
        ({"username": "hub"}, "expected username and password_file together"),
        ({"key_file": "k"}, "expected cert_file and key_file together"),
    ],
)
def test_options_that_do_not_go_together_are_refused(options, words):
    with pytest.raises(ValueError, match=words):
        EtcdOptions(**options)
