"""Messages in custody and their journal: whoever waits for it waits until their own record is durable."""

from types import SimpleNamespace

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from mpreg_node.features.messages.records import MessageRecord
from mpreg_node.features.messages.spool import Spool, SpooledMessage, SpoolEntry
from mpreg_node.features.shared import journaled_store as keeping
from mpreg_node.features.shared.journaled_store import CUSTODY_JOURNAL, JournaledStore
from mpreg_node.kernel import journal as node_journals


class Journal:
    """Messages whose disk is played by the test."""

    def __init__(self, durable=True, records=()):
        self.actions = []
        self.journal = node_journals.Journal(CUSTODY_JOURNAL, records, self.actions.append)
        self.kept = Spool(lambda topic: "")
        state = SimpleNamespace(settings=SimpleNamespace(durable=durable), journal=lambda _: self.journal)
        self.journaled = JournaledStore(state, self.kept, CUSTODY_JOURNAL, "")
        self.journaled.restore(self.kept.restore)
        self.told = []

    def take_on(self, id):
        self.kept.put(SpoolEntry(SpooledMessage(MessageRecord(id, "t", b"1", "a"), 0, 0)))
        self.journaled.when_durable(lambda: self.told.append(id))

    def persisted(self, token):
        for act in self.journal.persisted(token):
            act()

    def end_step(self):
        self.journaled.write()


@pytest.fixture
def journal():
    return Journal()


@pytest.mark.slow
def test_of_two_writes_that_overlap_each_is_waited_for(journal):
    for id in ("first", "second"):
        journal.take_on(id)
        journal.end_step()
    first, second = (action.token for action in journal.actions)
    assert journal.told == []
    journal.persisted(first)
    assert journal.told == ["first"]
    journal.persisted(second)
    assert journal.told == ["first", "second"]


def test_who_comes_while_a_write_is_under_way_waits_for_the_next_if_there_is_news(journal):
    journal.take_on("first")
    journal.end_step()
    journal.journaled.when_durable(lambda: journal.told.append("no news"))
    journal.take_on("second")
    journal.persisted(journal.actions[0].token)
    assert journal.told == ["first", "no news"]
    journal.end_step()
    assert journal.told == ["first", "no news"]
    journal.persisted(journal.actions[1].token)
    assert journal.told == ["first", "no news", "second"]


def test_the_journal_is_small_again_once_all_messages_were_taken_on(journal, monkeypatch):
    monkeypatch.setattr(keeping, "CHECKPOINT_BYTES_MIN", 1000)
    ids = [f"m{number}" for number in range(200)]
    for act in (journal.take_on, lambda id: journal.kept.remove((id, ""))):
        for id in ids:
            act(id)
            journal.end_step()
    last = max(at for at, action in enumerate(journal.actions) if action.checkpoint)
    assert sum(len(action.record) for action in journal.actions[last:]) < 1000


def test_a_write_that_is_durable_makes_all_before_it_durable(journal):
    for id in ("first", "second"):
        journal.take_on(id)
        journal.end_step()
    journal.persisted(journal.actions[1].token)
    assert journal.told == ["first", "second"]


def test_without_a_disk_the_end_of_the_step_is_waited_for():
    journal = Journal(durable=False)
    journal.take_on("first")
    assert journal.told == []
    journal.end_step()
    assert (journal.told, journal.actions) == (["first"], [])


def test_a_message_that_is_kept_anew_and_released_in_one_step_is_gone_after_a_restart(journal):
    journal.take_on("first")
    journal.end_step()
    journal.take_on("first")
    journal.kept.remove(("first", ""))
    journal.end_step()
    records = [action.record for action in journal.actions]
    assert list(Journal(records=records).kept) == []


SMALL = 600
changes = st.lists(st.tuples(st.sampled_from(["keep", "keep", "release"]), st.sampled_from("abcdef")), max_size=4)


@pytest.mark.slow
@settings(max_examples=60, phases=(Phase.generate,))  # to shrink a failure takes minutes
@given(st.lists(st.tuples(changes, st.booleans()), max_size=60))
def test_what_is_called_safe_is_on_the_disk_and_the_journal_stays_small(steps):
    """Each step changes some messages. After some steps the disk has written all that waits for it."""
    journal, held, on_disk, told = Journal(), {}, [], []

    def after_a_crash():
        return {entry.kept.key: entry.kept for entry in Journal(records=on_disk).kept}

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(keeping, "CHECKPOINT_BYTES_MIN", SMALL)
        for number, (step, disk_answers) in enumerate(steps, 1):
            for what, id in step:
                if what == "keep":
                    held[id, ""] = SpooledMessage(MessageRecord(id, "t", b"1" * 20, "a"), number, 0)
                    journal.kept.put(SpoolEntry(held[id, ""]))
                elif held.pop((id, ""), None):
                    journal.kept.remove((id, ""))
            expected = dict(held)
            journal.journaled.when_durable(lambda expected=expected: told.append(after_a_crash() == expected))
            journal.end_step()
            if disk_answers:
                for write in journal.actions:
                    assert not write.checkpoint or sum(map(len, on_disk)) + 4 * 60 > SMALL, (
                        "it is not always written anew"
                    )
                    on_disk = [write.record] if write.checkpoint else [*on_disk, write.record]
                    journal.persisted(write.token)
                journal.actions.clear()
                assert told == [True] * number
                assert sum(map(len, on_disk)) <= max(SMALL, 40 * len(held)) + 6 * 60
    assert all(told)


@pytest.mark.slow
def test_a_message_that_ends_in_a_later_life_is_not_kept_in_the_next_one():
    records = []
    for life in ("it is taken on", "it has arrived", "nothing is left"):
        journal = Journal(records=list(records))
        assert len(list(journal.kept)) == (life == "it has arrived")
        if life == "it is taken on":
            journal.take_on("m")
        elif life == "it has arrived":
            journal.kept.remove(("m", ""))
        journal.end_step()
        records += [action.record for action in journal.actions]


def test_a_message_that_comes_again_and_goes_at_once_is_written_no_more(journal):
    journal.take_on("m")
    journal.end_step()
    journal.kept.remove(("m", ""))
    journal.end_step()
    written = len(journal.actions)
    journal.take_on("m")
    journal.kept.remove(("m", ""))
    journal.end_step()
    assert len(journal.actions) == written == 2
