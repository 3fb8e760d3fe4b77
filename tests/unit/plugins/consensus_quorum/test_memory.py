"""What a voter tells of its memory, page by page, and what it shows to people: each against a slow twin."""

from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mpreg_consensus_quorum import ledger as module
from mpreg_consensus_quorum.ledger import Ledger
from mpreg_consensus_quorum.messages import Ballot, Decision
from mpreg_consensus_quorum.records import Promised, Refused, Voted
from mpreg_consensus_quorum.tracker import Tracker
from mpreg_core import Proposal

STEPS = st.tuples(
    st.sampled_from("klmnop"), st.sampled_from(["vote", "decide", "promise", "refuse", "read"]), st.integers(0, 9)
)


def proposal(key: str, size: int = 0, name: str = "p") -> Proposal:
    return Proposal(name, key, bytes(size), "a", 0, 1)


@pytest.mark.slow
@settings(max_examples=100)
@given(st.lists(STEPS, max_size=40))
def test_a_reader_that_asks_page_by_page_what_changed_knows_all(steps: list[tuple[str, str, int]]) -> None:
    ledger = Ledger(2, ())
    known: dict[str, tuple[int, int | None]] = {}
    votes: dict[str, Any] = {}
    read_upto = told_upto = 0
    with (
        patch.object(module, "INVENTORY_MAX", 2),
        patch.object(module, "TRANSFER_BYTES_MAX", 10),
        patch.object(module, "_LOG_STALE_MAX", 0),
    ):
        for number, (key, act, size) in enumerate([*steps, ("k", "read", 0)]):
            instance, ballot = ledger.known(key) + 1, Ballot(number + 1, "a", 1)
            match act:
                case "vote":
                    ledger.apply(Voted(instance, ballot, proposal(key, size), 2 + number % 2))
                case "decide":
                    ledger.apply(Decision(instance, proposal(key, size), 2, ("a",), ()))
                case "promise":
                    ledger.apply(Promised(key, instance, ballot))
                case "refuse":
                    ledger.apply(Refused(key, instance, "x"))
            if act != "read":
                continue
            more = True
            while more:
                entries, read_upto, more = ledger.inventory(read_upto)
                assert len(entries) <= 2
                known |= {entry.key: (entry.decided, entry.open_epoch) for entry in entries}
            more = True
            while more:
                opens, told_upto, more = ledger.transfer_page(told_upto)
                sizes = [len(each.accepted.proposal.value) if each.accepted else 0 for each in opens]
                assert len(opens) <= 2
                assert len(opens) <= 1 or sum(sizes) <= 10
                votes |= {each.key: (each.decided, each.accepted) for each in opens}
            told = {key: slot for key, slot in ledger.slots.items() if slot.decided or slot.accepted}
            assert votes == {key: (slot.known, slot.accepted) for key, slot in told.items()}
            assert known == {key: (slot.known, slot.accepted and slot.accepted.epoch) for key, slot in told.items()}
            assert ledger.inventory(read_upto) == ledger.transfer_page(told_upto) == ((), read_upto, False)
            assert len(ledger._changes) <= 2 * len(told) + 1


@settings(max_examples=60)
@given(st.lists(st.tuples(st.sampled_from("klm"), st.integers(0, 9)), max_size=12), st.booleans())
def test_the_last_decisions_are_kept_while_they_are_few_and_small(steps: list[tuple[str, int]], again: bool) -> None:
    with patch.object(module, "RECENT_BYTES_MAX", 10):
        ledger, twin = Ledger(3, ()), list[tuple[str, int, int]]()
        for key, size in steps:
            instance = ledger.known(key) + 1
            ledger.apply(Decision(instance, proposal(key, size), 2, ("a",), ()))
            twin.append((key, instance, size))
            while len(twin) > 3 or sum(size for *_, size in twin) > 10:
                del twin[0]
            if again:
                ledger = Ledger(3, [ledger.checkpoint()])
            assert list(ledger.recent) == [(key, instance) for key, instance, _ in twin]


NAMES = st.sampled_from("abcdefg")


@pytest.mark.slow
@settings(max_examples=100)
@given(st.lists(st.tuples(NAMES, st.sampled_from(["add", "yes", "no", "committed", "timeout"])), max_size=30))
def test_open_proposals_stay_and_the_oldest_ended_ones_make_place(steps: list[tuple[str, str]]) -> None:
    tracker = Tracker(3, 0.5)
    opened: dict[str, dict[str, bool]] = {}
    ended: dict[str, tuple[str, int, dict[str, bool]]] = {}
    for now_ns, (name, act) in enumerate(steps):
        if act == "add":
            is_new = name not in opened and name not in ended and len(opened) < 3
            assert tracker.add(proposal("k", name=name), 2, 3) == is_new
            if is_new:
                opened[name] = {}
        elif act in ("yes", "no"):
            tracker.vote(name, "v", act == "yes")
            if name in opened:
                opened[name]["v"] = act == "yes"
        else:
            tracker.end(now_ns, proposal("k", name=name), act, {"w": True})  # type: ignore[arg-type]
            votes = opened.pop(name, None) or ended.pop(name, ("", 0, {}))[2]
            ended.pop(name, None)
            ended[name] = (act, now_ns, votes | {"w": True})
        while ended and len(opened) + len(ended) > 3:
            del ended[next(iter(ended))]
        shown = [(each.proposal.id, (each.status, each.ended_ns, each.votes)) for each in tracker.views()]
        assert shown == [*ended.items(), *((each, ("pending", None, votes)) for each, votes in opened.items())]
        assert tracker.open_count == len(opened)
        assert [each for each in "abcdefg" if tracker.get(each)] == sorted({*opened, *ended})
