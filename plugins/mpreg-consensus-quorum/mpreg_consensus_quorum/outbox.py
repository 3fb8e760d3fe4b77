"""The effects of one step: messages that need no disk write, then one record, then the responses that wait for it.

All writes of a step become one journal record, and so cost one fsync. A decision is written lazily with the next
record, because the votes for it are already durable. A held commit goes with the next message to its receivers.
"""

from collections import deque
from collections.abc import Iterable

from msgspec import structs

from mpreg_consensus_quorum.batches import batched
from mpreg_consensus_quorum.ledger import Ledger, checkpoint_due
from mpreg_consensus_quorum.messages import BATCH_MAX, Commit, Decision, QuorumMessage
from mpreg_consensus_quorum.records import RecordBatch, SingleRecord, encode
from mpreg_core import NOTHING, Effect, Effects, Emit, Event, Lane, NodeId, Persist, Send

IN_FLIGHT_MAX = 1_000
"""Limit on journal records being written. At the limit, messages and proposals are refused."""

_RECORD_BYTES = 32


class Outbox:
    """Collects the effects of one step. Messages to this node itself go to `inbox`.

    A response that depends on a record is sent, or put into `inbox`, only when the record is durable.
    """

    def __init__(self, me: NodeId, ledger: Ledger, journal_bytes: int, position: int = 0) -> None:
        self.inbox: deque[QuorumMessage] = deque()
        self.journal_bytes = journal_bytes
        self._me = me
        self._ledger = ledger
        self._checkpoint_bytes = 0
        self._sends: list[Send] = []
        self._held: dict[tuple[NodeId, ...], tuple[int, list[Send]]] = {}  # receivers -> deadline, commits
        self._released: list[Send] = []
        self._write_ns: int | None = None  # when the queued decisions must be written
        self._emits: list[Emit] = []
        self._records: list[SingleRecord] = []  # applied to the ledger, and not written yet
        self._is_awaited = False  # they must be written in this step
        self._is_reset = False
        self._responses: list[Send] = []
        self._own_responses: list[QuorumMessage] = []
        self._in_flight: dict[int, list[QuorumMessage]] = {}
        self._behind: dict[int, dict[NodeId, QuorumMessage]] = {}  # token -> what follows its responses
        self._token = position
        self._is_counted = False  # the next token follows from the journal's last one

    @property
    def is_stalled(self) -> bool:
        """True if the disk does not keep up, or failed."""
        return len(self._in_flight) >= IN_FLIGHT_MAX

    def send(self, to: Iterable[NodeId], message: QuorumMessage) -> None:
        """Send a message to each of these nodes except this one."""
        others = tuple([node for node in to if node != self._me])
        if others:
            self._sends.append(Send(others, message, "stream"))

    def hold(self, to: tuple[NodeId, ...], commit: Commit, until_ns: int) -> None:
        """Send a commit to other nodes before the next message to one of them, in a full batch, or at `until_ns`."""
        if to not in self._held:
            self._held[to] = until_ns, []
        _, commits = self._held[to]
        commits.append(Send(to, commit, "stream"))
        if len(commits) == BATCH_MAX:
            self._release([to])

    def release(self) -> None:
        """Send all held commits in this step."""
        self._release(list(self._held))

    def _release(self, groups: list[tuple[NodeId, ...]]) -> None:
        for to in groups:
            self._released += self._held.pop(to)[1]

    def next_deadline(self, due_ns: int | None) -> int | None:
        """Return the earlier of `due_ns` and the time for `on_deadline`."""
        if self._write_ns is not None:
            due_ns = min(self._write_ns, due_ns or self._write_ns)
        for until_ns, _ in self._held.values():
            due_ns = min(until_ns, due_ns or until_ns)
        return due_ns

    def on_deadline(self, now_ns: int) -> None:
        """Send the commits and write the decisions that may wait no longer."""
        self._release([to for to, (until_ns, _) in self._held.items() if until_ns <= now_ns])
        if self._write_ns is not None and self._write_ns <= now_ns:
            self.flush()

    def to_self(self, message: QuorumMessage) -> None:
        """Let this node handle a message of its own in this step."""
        self.inbox.append(message)

    def send_to(self, to: NodeId, message: QuorumMessage, lane: Lane = "stream") -> None:
        """Send a message to one node, which may be this one, without waiting for the disk."""
        if to == self._me:
            self.inbox.append(message)
        else:
            self._sends.append(Send((to,), message, lane))

    def send_last(self, to: NodeId, message: QuorumMessage) -> None:
        """Send a message after the responses that wait for the disk. It replaces one that waits for the same record."""
        if self._in_flight or self._is_awaited:
            self._behind.setdefault(self._token + 1 if self._is_awaited else max(self._in_flight), {})[to] = message
        else:
            self.send_to(to, message)

    def emit(self, event: Event) -> None:
        """Emit an event."""
        self._emits.append(Emit(event))

    def persist(self, record: SingleRecord, to: NodeId = "", response: QuorumMessage | None = None) -> int:
        """Write a record that was applied to the ledger, then send the response. Return the record's token."""
        self._records.append(record)
        self._is_awaited = True
        if response is not None and to == self._me:
            self._own_responses.append(response)
        elif response is not None:
            self._responses.append(Send((to,), response, "stream"))
        return self._token + 1

    def persist_lazily(self, decision: Decision, until_ns: int) -> None:
        """Queue an applied decision, to be written with the next record, by `flush`, or at `until_ns`."""
        self._records.append(decision)
        if self._write_ns is None:
            self._write_ns = until_ns

    def flush(self) -> None:
        """Write the queued decisions in this step."""
        self._is_awaited |= bool(self._records)

    def last_token(self) -> int:
        """Return the token of the last record, which may be one of this step."""
        return self._token + self._is_awaited

    def is_durable(self, token: int) -> bool:
        """True if all records up to a token are on the disk."""
        return token <= self._token and token < min(self._in_flight, default=token + 1)

    def reset(self) -> None:
        """Replace the journal with a checkpoint of the ledger in this step."""
        self._is_awaited = self._is_reset = True

    def skip_to(self, position: int) -> None:
        """Give the next record a token above `position`."""
        self._token, self._is_counted = max(self._token, position), False

    def on_durable(self, token: int) -> None:
        """Deliver this node's own responses that waited for a record."""
        self.inbox.extend(self._in_flight.pop(token, ()))
        if self._behind:
            for to, message in self._behind.pop(token, {}).items():
                self.send_to(to, message)

    def take_effects(self) -> Effects:
        """End the step and return its effects."""
        if not (self._sends or self._released or self._emits or self._is_awaited):
            return NOTHING
        if self._held and self._sends:
            receivers = {node for send in self._sends for node in send.to}
            self._release([to for to in self._held if not receivers.isdisjoint(to)])
        effects: list[Effect] = [*batched(self._released + self._sends), *self._emits]
        self._released, self._sends, self._emits = [], [], []
        if self._is_awaited:
            effects += [self._record(), *batched(self._responses)]
            self._responses = []
        return effects

    def _record(self) -> Persist:
        """Encode all unwritten records as one, or a checkpoint if the journal has grown long."""
        records, self._records = self._records, []
        self._write_ns = None
        self._token += 1
        token = 0 if self._is_counted else self._token
        data = encode(RecordBatch(tuple(records), token) if token or len(records) != 1 else records[0])
        self.journal_bytes += len(data) + _RECORD_BYTES
        is_checkpoint = self._is_reset or checkpoint_due(self.journal_bytes, self._checkpoint_bytes)
        if is_checkpoint:
            data = encode(structs.replace(self._ledger.checkpoint(), token=self._token))
            self._checkpoint_bytes, self.journal_bytes = len(data), 0
        self._is_awaited = self._is_reset = False
        self._is_counted = True
        self._in_flight[self._token], self._own_responses = self._own_responses, []
        return Persist(self._token, data, is_checkpoint)
