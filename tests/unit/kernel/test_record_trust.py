"""What counts of a record that others tell of a member that is here."""

import pytest
from msgspec.structs import replace

from mpreg_core.contracts.members import Address, Member, Speaks
from mpreg_node.kernel.member_table import MemberTable
from mpreg_node.kernel.record_trust import HEARD_OUT_NS, PROOF_BYTES, SHOWN_NS, ProofChain, ProofVerifier, as_believed


def member(name="b", incarnation=1, status="alive", *, host="", started_ms=5, **more):
    place = {"tier": "local", "region": "us", "address": Address(host or name, 1, 2, 3, 4)}
    return Member(id=name, incarnation=incarnation, status=status, started_ms=started_ms, **place, **more)


class Numbers:
    """Draws a number after the other."""

    def __init__(self):
        self.drawn = 0

    def __call__(self, size):
        self.drawn += 1
        return self.drawn.to_bytes(size)


@pytest.fixture
def proofs():
    return ProofChain(Numbers())


@pytest.fixture
def table(proofs):
    """Of `a`, which knows `b` since the time 0."""
    made = MemberTable("a")
    made.set_own(0, member("a"))
    made.merge(0, proofs.sign(member("b")), "hello", is_proven=True)
    return made


def hears(table, record, now_ns=1):
    """What the table says after somebody has told this record."""
    assert table.merge(now_ns, record, "gossip").change is not None or not table.is_news(now_ns, record)
    return table.member("b")


def test_a_member_proves_that_it_drains_and_then_that_it_leaves(table, proofs):
    assert hears(table, proofs.sign(member("b", 2, draining=True))).draining
    assert hears(table, proofs.sign(member("b", 3, "left", draining=True))).status == "left"


def test_a_member_proves_that_it_leaves_without_a_drain(table, proofs):
    assert hears(table, proofs.sign(member("b", 1, "left"))).status == "left"


@pytest.mark.parametrize("proof", [b"", bytes(PROOF_BYTES), "shown"])
def test_nobody_else_can_say_that_a_member_drains_or_left(table, proof):
    proof = table.member("b").proof if proof == "shown" else proof
    assert not hears(table, member("b", 2, draining=True, proof=proof)).draining
    assert hears(table, member("b", 3, "left", proof=proof)).status == "suspect"


def test_what_a_member_showed_when_it_drained_does_not_let_others_say_that_it_left(table, proofs):
    drains = hears(table, proofs.sign(member("b", 2, draining=True)))
    assert hears(table, replace(member("b", 3, "left"), proof=drains.proof)).status == "suspect"


def test_a_number_that_another_node_made_up_opens_nothing(table, proofs):
    """The member has shown its own again long before the other one counts."""
    others = ProofChain(lambda size: b"x" * size)
    for incarnation in range(2, 100, 2):
        now_ns = incarnation * SHOWN_NS // 3
        hears(table, others.sign(member("b", incarnation)), now_ns)
        assert hears(table, others.sign(member("b", incarnation, "left")), now_ns).status == "suspect"
        hears(table, proofs.sign(member("b", incarnation + 1)), now_ns + 1)
    assert hears(table, proofs.sign(member("b", 200, "left")), now_ns + 2).status == "left"


def test_a_new_process_has_a_new_number_which_counts_after_a_while(table):
    again = ProofChain(lambda size: b"y" * size)
    hears(table, again.sign(member("b", 2, started_ms=6)), 10)
    assert table.get("b").lock.opens(10 + SHOWN_NS, again.sign(member("b", 2, "left")).proof)
    assert not table.get("b").lock.opens(9 + SHOWN_NS, bytes(PROOF_BYTES))


def test_a_member_that_failed_may_leave_as_soon_as_it_is_back(table, proofs):
    failed = replace(table.member("b"), status="failed")
    assert table.merge(1, failed, "probe", is_proven=True).change is not None
    again = ProofChain(lambda size: b"y" * size)
    assert hears(table, again.sign(member("b", 2, started_ms=6)), 10).status == "alive"
    assert hears(table, again.sign(member("b", 2, "left", started_ms=6)), 11).status == "left"


def test_after_a_drain_that_was_taken_back_a_member_has_a_new_number(proofs):
    shown = [proofs.sign(member("b", draining=draining)).proof for draining in (False, True, True, False, False, True)]
    assert shown[1] == shown[2]
    assert shown[3] == shown[4]
    assert len(set(shown)) == 4


def test_a_member_that_is_here_fails_only_after_it_has_had_time_to_refute():
    held, lock = member("b", status="suspect"), ProofVerifier()
    for since_ns, status in ((1, "suspect"), (0, "failed")):
        believed = as_believed(HEARD_OUT_NS, member("b", status="failed"), held, since_ns, lock)
        assert believed.status == status
    assert as_believed(HEARD_OUT_NS, member("b", status="failed"), member("b"), 0, lock).status == "suspect"


@pytest.mark.parametrize(
    "change",
    [
        {"host": "elsewhere"},
        {"tags": {}, "home": "other"},
        {"stands_by_for": "hub"},
        {"speaks": (Speaks("gossip", "other", 1, 1),)},
    ],
)
def test_a_member_that_is_said_to_be_elsewhere_is_to_be_asked(table, change):
    record = member("b", 2, **change)
    assert table.is_news(1, record)
    outcome = table.merge(1, record, "gossip")
    assert (outcome.change, outcome.moved) == (None, record)
    assert table.merge(1, record, "moved", is_proven=True).change.member == replace(record)


@pytest.mark.parametrize("status", ["failed", "left"])
def test_of_a_member_that_is_gone_every_newer_record_counts(table, status):
    table.merge(1, member("b", 2, status), "x", is_proven=True)
    assert hears(table, member("b", 3, host="elsewhere")).address.host == "elsewhere"


def test_a_node_refutes_another_record_of_its_own_version(table):
    """Whoever heard the false one first would never take the true one."""
    false = member("a", 1, host="elsewhere")
    assert table.is_news(1, false)
    assert table.merge(1, false, "gossip").refute == 1
    assert not table.is_news(1, table.member("a"))
