"""Two processes with one id: a node asks at the other's place, and believes only an answer from there."""

import pytest
from fleets import formed
from msgspec.structs import replace

from mpreg_core.contracts.events import NameConflict, Occurrence
from mpreg_core.contracts.members import Address
from mpreg_core.frames.codec import MessageDecoder, decode_frame
from mpreg_core.names import Endpoint
from mpreg_core.units import NEVER_NS
from mpreg_node.features.identity import id_conflicts as module
from mpreg_node.features.identity.id_conflicts import ANSWER_NS, NOBODY
from mpreg_node.kernel.actions import Transmit
from mpreg_node.kernel.events import IdConflictSeen, MemberIdContested, MoveSeen, NonMemberSeen
from mpreg_node.kernel.frames import NodeHere, WhoIsThere
from mpreg_node.wire.channels import CONTROL_CHANNEL

CONTROL = MessageDecoder((WhoIsThere, NodeHere))
ELSEWHERE = Address("elsewhere", 1, 2, 3, 4)


class Node:
    """`l-us-1`, with its twins played by the test."""

    def __init__(self, federation):
        fed = formed(federation, regions=("us",), hubs=1)
        self.core = fed.world.nodes["l-us-1"].core
        self.conflicts, self.state = self.core.id_conflicts, self.core.state
        self.now_ns = fed.world.now_ns
        self.state.sender_plane = "membership"
        self.me = self.state.own_record("regional")
        self.older = replace(self.me, address=ELSEWHERE, incarnation=self.me.incarnation + 5, started_ms=1)

    def does(self, act, *arguments):
        """What it asks or answers, and the conflicts that it tells of."""
        self.core.step(self.now_ns)
        act(*arguments)
        said, conflicts = [], []
        for action in self.core.finish():
            if isinstance(action, Occurrence) and isinstance(action.event, NameConflict):
                conflicts.append(action.event)
            elif isinstance(action, Transmit) and action.plane == "membership" and action.lane == "stream":
                frame = decode_frame(action.frame)
                if (frame.channel, frame.source) == (CONTROL_CHANNEL, NOBODY):
                    said.append((str(action.to[0]), CONTROL.decode(frame.body)))
        return said, conflicts

    def asks(self, act, *arguments):
        """The token of the one question that follows."""
        ((to, question),), _ = self.does(act, *arguments)
        assert to == "elsewhere:2"
        return question.token


@pytest.fixture
def node(federation):
    return Node(federation)


@pytest.mark.slow
def test_it_says_who_it_is_to_whoever_asks_on_the_connection_that_asked(node):
    node.state.sender_plane = "membership"  # the question came there
    ((to, answer),), _ = node.does(node.conflicts.on_query, Endpoint("asker", 9), WhoIsThere(7))
    assert (to, answer.token, answer.member.id, answer.member.address.host) == ("asker:9", 7, "l-us-1", "l-us-1")


@pytest.mark.slow
def test_it_steps_aside_for_an_older_process_that_answers(node):
    token = node.asks(node.conflicts.on_seen, None, IdConflictSeen(node.older))
    assert node.does(node.conflicts.on_seen, None, IdConflictSeen(node.older)) == ([], []), "one question is enough"
    _, (conflict,) = node.does(node.conflicts.on_response, NodeHere(token, node.older))
    assert (conflict.kept, conflict.refused, conflict.ours) == ("elsewhere:2", "l-us-1:2", True)
    assert (list(node.state.stacks), node.state.phase) == (["local:l-us-1"], "joining")
    assert node.core.joining.refusal == (
        "id_in_use: l-us-1 is already in use by a live node at elsewhere:2 (give this node another id: node.id)"
    )
    assert node.conflicts.due_ns == NEVER_NS


def test_a_node_that_drains_goes_on_draining_if_it_steps_aside(node):
    token = node.asks(node.conflicts.on_seen, None, IdConflictSeen(node.older))
    node.state.phase = "draining"
    node.does(node.conflicts.on_response, NodeHere(token, node.older))
    assert node.state.phase == "draining"


@pytest.mark.slow
@pytest.mark.parametrize("change", [{"id": "another"}, {"started_ms": 10**15}, {"token": 1}])
def test_it_stays_and_refutes_the_record_if_no_older_process_of_its_name_answers(node, change):
    token = node.asks(node.conflicts.on_seen, None, IdConflictSeen(node.older))
    answer = NodeHere(token + change.pop("token", 0), replace(node.older, **change))
    assert node.does(node.conflicts.on_response, answer) == ([], [])
    assert node.conflicts.due_ns == node.now_ns + ANSWER_NS
    node.now_ns += ANSWER_NS - 1
    node.does(node.conflicts.on_deadline)
    assert node.state.incarnation == node.me.incarnation
    node.now_ns += 1
    node.does(node.conflicts.on_deadline)
    assert node.state.incarnation == node.older.incarnation + 1
    assert (len(node.state.stacks), node.conflicts.due_ns) == (2, NEVER_NS)


@pytest.mark.slow
@pytest.mark.parametrize(("answers", "status"), [(True, "alive"), (False, "failed")])
def test_a_member_that_no_detector_can_judge_is_asked_and_has_failed_if_it_does_not_answer(node, answers, status):
    stack = node.state.stacks["local:l-us-1"]
    entry = stack.table.get("c-us-1-1")
    entry.member = replace(entry.member, address=ELSEWHERE)
    token = node.asks(node.conflicts.on_contested, stack, MemberIdContested(entry.member))
    if answers:
        node.does(node.conflicts.on_response, NodeHere(token, entry.member))
    node.now_ns += ANSWER_NS
    node.does(node.conflicts.on_deadline)
    assert entry.member.status == status
    assert (len(node.state.stacks), node.conflicts.due_ns) == (2, NEVER_NS)


def moved(node, record):
    """A record gives the member `c-us-1-1`, which listens elsewhere, another place. Gives the question's token."""
    stack = node.state.stacks["local:l-us-1"]
    return stack, node.asks(node.conflicts.on_moved, stack, MoveSeen(record))


@pytest.fixture
def held(node):
    entry = node.state.stacks["local:l-us-1"].table.get("c-us-1-1")
    entry.member = replace(entry.member, address=ELSEWHERE, started_ms=5)
    return entry.member


@pytest.mark.slow
@pytest.mark.parametrize(
    ("record", "answer", "pools", "counts"),
    [
        ({}, None, (), True),
        ({}, {}, ("local:l-us-1",), False),
        ({}, {}, ("local:l-us-2",), True),
        ({"started_ms": 6}, {"home": "other", "started_ms": 6}, ("local:l-us-1",), True),
        ({"started_ms": 6}, {"home": "other"}, ("local:l-us-1",), False),
        ({}, {"home": "other"}, ("local:l-us-1",), True),
        ({"speaks": ()}, {"home": "other"}, ("local:l-us-1",), False),
        ({"started_ms": 4, "address": ELSEWHERE}, None, (), False),
        ({"started_ms": 4, "address": ELSEWHERE}, {}, (), False),
        ({"started_ms": 4, "address": ELSEWHERE}, {"home": "other", "started_ms": 4}, ("local:l-us-1",), True),
    ],
)
def test_a_member_has_moved_if_it_says_so_or_is_gone_from_where_it_was(node, held, record, answer, pools, counts):
    false = replace(held, incarnation=held.incarnation + 1, home="other", **record)
    stack, token = moved(node, false)
    if answer is not None:
        node.does(node.conflicts.on_response, NodeHere(token, replace(held, **answer), pools))
        assert node.conflicts.due_ns == NEVER_NS
    node.now_ns += ANSWER_NS
    node.does(node.conflicts.on_deadline)
    assert (stack.table.member(held.id).home == "other") is counts


@pytest.mark.slow
@pytest.mark.parametrize(
    ("pool", "name", "change", "is_member"),
    [
        ("local:l-us-1", "test", {}, True),
        ("local:l-us-2", "test", {}, False),
        ("local:l-us-1", "other", {}, False),
        ("local:l-us-1", "test", {"tier": "global"}, False),
        ("local:l-us-1", "test", {"incarnation": 1 << 62}, False),
    ],
    ids=["yes", "of another pool", "of another federation", "of a tier that has no place here", "not credible"],
)
def test_a_node_that_it_has_forgotten_is_a_member_again_if_that_one_says_so(node, pool, name, change, is_member):
    """The hub takes in only a node that it would welcome."""
    stack = node.state.stacks["local:l-us-1"]
    other = replace(node.state.own_record("local"), id="c-old", address=ELSEWHERE, **{"tier": "cluster"} | change)
    token = node.asks(node.conflicts.on_non_member, stack, NonMemberSeen("c-old", Endpoint("elsewhere", 2)))
    node.does(node.conflicts.on_response, NodeHere(token, other, (pool,), name))
    assert (stack.table.member("c-old") is not None) is is_member


@pytest.mark.slow
def test_the_questions_at_a_time_are_bounded(node, monkeypatch):
    monkeypatch.setattr(module, "OPEN_MAX", 3)
    asked = [
        node.does(node.conflicts.on_seen, None, IdConflictSeen(replace(node.older, id=f"n{number}")))[0]
        for number in range(5)
    ]
    assert [len(said) for said in asked] == [1, 1, 1, 0, 0]


@pytest.mark.slow
def test_a_node_that_stops_neither_steps_aside_nor_refutes(node):
    token = node.asks(node.conflicts.on_seen, None, IdConflictSeen(node.older))
    node.does(node.core.leave, node.now_ns)
    before = node.state.incarnation
    node.does(node.conflicts.on_response, NodeHere(token, node.older))
    node.now_ns += ANSWER_NS
    node.does(node.conflicts.on_deadline)
    assert (node.state.phase, len(node.state.stacks), node.state.incarnation) == ("stopped", 2, before)
