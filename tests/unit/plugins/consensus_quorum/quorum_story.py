"""A dialogue with one engine: what it hears, what it says, and what comes of it."""

from collections.abc import Iterable
from typing import Any

import msgspec

from mpreg_consensus_quorum.batches import unpacked
from mpreg_consensus_quorum.messages import (
    VOTERS_KEY,
    Accepted,
    Ballot,
    Batch,
    ClusterId,
    Decision,
    Packed,
    Promise,
    Vote,
    VoterConfig,
)
from mpreg_consensus_quorum.records import ConfigRecord
from mpreg_core import Address, Decided, Emit, Member, Proposal, Send

S = 1_000_000_000
OTHERS = ("a", "b", "c", "d")


CLUSTER = ClusterId(0, "n0")


def seated(ids: Iterable[str]) -> list[bytes]:
    """The journal of a member of a cluster whose second list of voters these are."""
    names = tuple(sorted(ids))
    voter_config = VoterConfig(names, (0,) * len(names), (CLUSTER.founder,))
    proposal = Proposal("formed", VOTERS_KEY, msgspec.msgpack.encode(voter_config), CLUSTER.founder, 0, 1)
    config = ConfigRecord(0, CLUSTER, 2, names, voter_config.before, 2, voter_config.boots)
    return [msgspec.msgpack.encode(Decision(1, proposal, 1, voter_config.before, ())), msgspec.msgpack.encode(config)]


def member(name: str, status: str = "alive") -> Member:
    """A plain member's record."""
    return Member(
        id=name,
        incarnation=1,
        status=status,  # type: ignore[arg-type]
        tier="local",
        region="eu",
        address=Address("127.0.0.1", consensus=1),
        started_ms=1,
    )


class Story:
    """`me` of `Solo`. `sent`, `ends`, `reads`: what came out since one looked last."""

    def __init__(self, solo: Any) -> None:
        self.solo = solo
        self.effects: list[Any] = []

    def do(self, name: str, *arguments: Any) -> Story:
        self.effects += self.solo.call(name, *arguments)
        return self

    def propose(self, name: str, seconds: float = 10, key: str = "k", **more: Any) -> Story:
        return self.do("on_proposal", Proposal(name, key, name.encode(), "me", 0, round(seconds * S), **more))

    def hear(self, sender: str, message: Any) -> Story:
        return self.do("on_message", sender, message)

    def promise(self, *voters: str, accepted: Accepted | None = None, key: str = "k", instance: int = 1) -> Story:
        for voter in voters:
            self.hear(voter, Promise(key, instance, self.ballot(key), accepted))
        return self

    def vote(self, *voters: str, yes: bool = True, key: str = "k", instance: int = 1) -> Story:
        for voter in voters:
            self.hear(voter, Vote(key, instance, self.ballot(key), yes))
        return self

    def ballot(self, key: str = "k") -> Ballot:
        """The one that is under way."""
        found: Ballot = self.solo.engine._proposer._campaigns[key].ballot
        return found

    def wait(self, seconds: float) -> Story:
        """Time passes, and whatever falls due is done."""
        end_ns = self.solo.now_ns + round(seconds * S)
        while (due_ns := self.solo.engine.next_deadline()) is not None and due_ns <= end_ns:
            self.solo.now_ns = max(self.solo.now_ns, due_ns)
            self.do("on_deadline")
        self.solo.now_ns = end_ns
        return self

    def next_sent(self, kind: type) -> tuple[float, Any]:
        """After how many seconds a message of a kind is sent, and the message."""
        begun_ns = self.solo.now_ns
        while not (found := self.sent(kind)):
            self.solo.now_ns = self.solo.engine.next_deadline()
            self.do("on_deadline")
        return (self.solo.now_ns - begun_ns) / S, found[0][1]

    def sent(self, *kinds: type) -> list[tuple[tuple[str, ...], Any]]:
        found = [(each.to, part) for each in self.effects if isinstance(each, Send) for part in parts_of(each.message)]
        self.effects = [each for each in self.effects if not isinstance(each, Send)]
        return [(to, message) for to, message in found if isinstance(message, kinds or object)]

    def events(self, kind: type) -> list[Any]:
        found = [each.event for each in self.effects if isinstance(each, Emit) and isinstance(each.event, kind)]
        self.effects = [each for each in self.effects if not (isinstance(each, Emit) and isinstance(each.event, kind))]
        return found

    def ends(self) -> list[tuple[str, str]]:
        return [(each.proposal, each.status) for each in self.events(Decided)]


def parts_of(message: Any) -> tuple[Any, ...]:
    message = unpacked(message) if isinstance(message, Packed) else message
    return message.messages if isinstance(message, Batch) else (message,)


def is_about(seconds: float, expected: float) -> bool:
    return 0.75 * expected <= seconds <= 1.25 * expected


def x(name: str = "x", key: str = "k") -> Proposal:
    return Proposal(name, key, b"x", "a", 0, S)
