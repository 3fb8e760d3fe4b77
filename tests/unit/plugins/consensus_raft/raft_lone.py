"""One machine, driven by hand."""

from random import Random
from typing import Any

from raft_harness import member

from mpreg_consensus_raft.machine import Raft
from mpreg_consensus_raft.messages import (
    AppendEntries,
    ClusterId,
    ClusterQuery,
    Config,
    Entry,
    RequestVote,
    RequestVoteResponse,
)
from mpreg_consensus_raft.options import RaftOptions
from mpreg_core import NS_PER_S, ConsensusContext, Effect, Emit, Event, Persist, Proposal, Send, Voters

LOG = ClusterId(5, "n1")
VOTERS = ("n0", "n1", "n2")


class Lone:
    """`n0`. Records are durable at once, or after `sync` if the disk `is_slow`. `sent`, `events`: of the last step."""

    def __init__(self, records: tuple[bytes, ...] = (), **options: Any) -> None:
        context = ConsensusContext(member("n0"), "pool", "local", Random(1), NS_PER_S, records, lambda: b"")
        self.machine = Raft(context, RaftOptions(**options))
        self.records: list[bytes] = []
        self.sent: list[tuple[str, Any]] = []
        self.events: list[Event] = []
        self.is_slow = False
        self.writing: list[tuple[int, list[Effect]]] = []
        self.now_ns = NS_PER_S
        self.do(self.machine.on_members(self.now_ns, [member(each) for each in VOTERS]))
        self.do(self.machine.on_voters(self.now_ns, Voters(1, VOTERS)))

    def do(self, effects: Any) -> list[Any]:
        """Carry out; gives the messages."""
        self.sent, self.events = [], []
        pending: list[Effect] = list(effects)
        while pending:
            effect = pending.pop(0)
            if isinstance(effect, Send):
                self.sent += [(to, effect.message) for to in effect.to]
            elif isinstance(effect, Emit):
                self.events.append(effect.event)
            elif isinstance(effect, Persist):
                self.records.append(effect.record)
                if self.is_slow:
                    self.writing.append((effect.token, pending))
                    break
                pending += self.machine.on_persisted(self.now_ns, effect.token)
        return [message for _, message in self.sent]

    def sync(self) -> list[Any]:
        """The disk has all."""
        self.is_slow = False
        writing, self.writing = self.writing, []
        effects = [each for token, rest in writing for each in (*rest, *self.machine.on_persisted(self.now_ns, token))]
        return self.do(effects)

    def hear(self, sender: str, message: Any) -> list[Any]:
        return self.do(self.machine.on_message(self.now_ns, sender, message))

    def wait(self, ms: int) -> list[Any]:
        """Time passes, and whatever falls due is done; gives all messages."""
        end_ns, sent, events = self.now_ns + ms * 1_000_000, [], []
        while (due_ns := self.machine.next_deadline()) is not None and due_ns <= end_ns:
            self.now_ns = max(self.now_ns, due_ns)
            self.do(self.machine.on_deadline(self.now_ns))
            sent += self.sent
            events += self.events
        self.now_ns, self.sent, self.events = end_ns, sent, events
        return [message for _, message in sent]

    def see_bootstrap(self) -> None:
        self.hear(LOG.founder, ClusterQuery(LOG.founded_ms))
        self.hear(LOG.founder, RequestVote(LOG, 2, 1, 1, trial=True))

    def follow(self, *terms: int, commit: int = 0, leader: str = "n1") -> list[Any]:
        """A log with entries of these terms, the first one the configuration. This node saw its bootstrap."""
        self.see_bootstrap()
        entries = [Entry(term, config=Config(VOTERS)) if not at else entry(term, at) for at, term in enumerate(terms)]
        return self.hear(leader, AppendEntries(LOG, terms[-1], 0, 0, commit, 0, tuple(entries)))

    def terms(self) -> list[int]:
        log = self.machine._state.log
        return [log.entry(index).term for index in range(log.base + 1, log.last_index + 1)]


def entry(term: int, number: int) -> Entry:
    return Entry(term, Proposal(f"p{term}-{number}", "key", b"v", "n1", 0, 1_000))


def leader_of(*terms: int, **options: Any) -> Lone:
    """`n0` leads in the term after these; its own first entry is at the end."""
    lone = Lone(**options)
    lone.follow(*terms)
    lead(lone, terms[-1] + 1)
    return lone


def lead(lone: Lone, term: int, *voters: str, is_slow: bool = False) -> None:
    """The leader was silent for long, and these (`n2`) vote for this node, whose disk `is_slow` from then on."""
    lone.now_ns += 10**12
    lone.do(lone.machine.on_deadline(lone.now_ns))
    for voter in voters or ("n2",):
        lone.hear(voter, RequestVoteResponse(LOG, term, True, True))
    lone.is_slow = is_slow
    for voter in voters or ("n2",):
        lone.hear(voter, RequestVoteResponse(LOG, term, True, False))
    assert lone.machine.snapshot().role == "leader"
