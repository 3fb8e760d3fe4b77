"""A client's plain puts, executed in the step that reads them.

A handler would cost each write a task and two more steps. Here, the puts of one read share a step, and so a journal
record, a batch of gossip and a write of the responses.

A put is plain if it waits for nothing but this node's disk or engine. All other calls go on to their handler
(`api/state/state.py`), which also says what is wrong with an invalid or forbidden one.
"""

from collections.abc import Callable
from functools import partial

import msgspec
from msgspec import Struct

from mpreg_client.wire.error_details import ErrorDetails
from mpreg_client.wire.services import DELETE, PUT, DeleteCall, Late, PutCall, Window, Written
from mpreg_client.wire.windows import STAMPS_PER_MS, LateWriteError, place_in
from mpreg_core.api.state import StateEntry
from mpreg_core.errors import MpregError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.limits import ERROR_CHARACTERS_MAX
from mpreg_core.units import MS_PER_S, NEVER_NS, ns
from mpreg_node.crdt.counter import PNCounter
from mpreg_node.features.clients.session import ClientSession
from mpreg_node.features.requests.lifecycle.request_state import PendingRequest
from mpreg_node.features.requests.lifecycle.requests import Requests
from mpreg_node.features.shared.journaled_store import not_synced, not_writable
from mpreg_node.features.state.decisions import DecisionMade, Decisions
from mpreg_node.features.state.replication import Replication
from mpreg_node.features.state.writes import EventualWrites
from mpreg_node.kernel.feature import Feature
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

_decode_put = msgspec.json.Decoder(PutCall).decode
_decode_delete = msgspec.json.Decoder(DeleteCall).decode


class ClientPuts(Feature, Timer):
    """Serves plain puts."""

    def __init__(
        self,
        state: NodeState,
        requests: Requests,
        replication: Replication,
        writes: EventualWrites,
        decisions: Decisions,
    ) -> None:
        self._state = state
        self._requests = requests
        self._replication = replication
        self._writes = writes
        self._decisions = decisions
        self._unsynced: dict[str, int] = {}  # request -> the end of its wait for the disk
        self._at_handler: dict[str, str] = {}  # key -> its last write that is not plain, which no put may overtake
        self.timed = (self,)

    def serve(self) -> None:
        """Begin to take puts. The node's handlers must be set."""
        self._requests.dispatcher.intercepted.update({PUT: self._on_put, DELETE: self._on_delete})

    def _on_put(self, pending: PendingRequest) -> None:
        if pending.client is None:
            self._requests.dispatcher.invoke(pending)
            return
        try:
            call = _decode_put(pending.envelope.payload)
        except DECODE_ERRORS:
            self._requests.dispatcher.invoke(pending)
            return
        if call.window is None or (execute := self._executor(pending, call)) is None:
            self._hand_on(pending, call.key)
        elif self._at_handler and self._requests.is_open(self._at_handler.get(call.key, "")):
            self._requests.dispatcher.invoke(pending)
        else:
            try:
                execute(pending.id, call, call.window)
            except (LateWriteError, MpregError) as error:
                self._fail(pending.id, error)

    def _on_delete(self, pending: PendingRequest) -> None:
        try:
            key = None if pending.client is None else _decode_delete(pending.envelope.payload).key
        except DECODE_ERRORS:
            key = None
        if key is None:
            self._requests.dispatcher.invoke(pending)
        else:
            self._hand_on(pending, key)

    def _executor(self, pending: PendingRequest, call: PutCall) -> Callable[[str, PutCall, Window], None] | None:
        """Return the method that executes a plain put, or None for any other."""
        session, replication = pending.client, self._replication
        if not isinstance(session, ClientSession) or call.is_conditional or call.policy == "consensus":
            return None
        try:
            if not session.may_ask_until_ns and not self._is_granted(session, call):
                return None
            named = call.named_consistency
            if (named or replication.consistency_of(call.key, call.scope, is_ephemeral=call.ephemeral)) == "eventual":
                return self._apply
            has_options = call.ttl is not None or call.ephemeral or call.policy is not None
            return None if has_options or replication.scopes.above(call.scope) is not None else self._propose
        except MpregError:  # of the scope
            return None

    def _is_granted(self, session: ClientSession, call: PutCall) -> bool:
        """True if the caller may write the key and read the result. Counters have grants of their own."""
        if not all(session.access.decide(action, call.key).is_allowed for action in ("write", "read")):
            return False
        held = self._replication.store.state(self._replication.scopes.full(call.scope, call.key))
        return call.policy != "counter" and not isinstance(held, PNCounter)

    def _hand_on(self, pending: PendingRequest, key: str) -> None:
        if len(self._at_handler) > 2 * len(self._requests):
            self.clean()
        self._at_handler[key] = pending.id
        self._requests.dispatcher.invoke(pending)

    def clean(self) -> None:
        """Forget the writes that their handler has ended."""
        self._at_handler = {key: it for key, it in self._at_handler.items() if self._requests.is_open(it)}

    # eventual writes

    def _apply(self, request: str, call: PutCall, window: Window) -> None:
        if self._state.disk_failure:
            raise not_writable(self._state.id, self._state.disk_failure)
        entry, stamp = self._writes.put(call.key, call.value, call.scope, call.policy, call.ttl, call.ephemeral, window)
        end_ns = self._unsynced[request] = self._state.now_ns + ns(call.timeout)
        if end_ns < self.due_ns:
            self.due_ns = end_ns
        self._replication.journaled.when_durable(partial(self._on_durable, request, entry, stamp))

    def _on_durable(self, request: str, entry: StateEntry, stamp: int) -> None:
        if self._unsynced.pop(request, None) is not None:
            self._reply(request, Written(entry, self._state.wall_ms, stamp))

    def on_deadline(self) -> None:
        """Fail the writes that the disk has not synced in time."""
        for request in [request for request, end_ns in self._unsynced.items() if end_ns <= self._state.now_ns]:
            del self._unsynced[request]
            self._fail(request, not_synced(self._state.id))
        self.due_ns = min(self._unsynced.values(), default=NEVER_NS)

    # linearizable writes

    def _propose(self, request: str, call: PutCall, window: Window) -> None:
        newest = self._decisions.newest(self._replication.scopes.full(call.scope, call.key))
        after = place_in(window, newest * STAMPS_PER_MS, self._state.wall_ms)
        self._decisions.propose(
            partial(self._on_decided, request, call.key), call.scope, call.key, call.value,
            ns(call.timeout), above=after // STAMPS_PER_MS, until=window.until // STAMPS_PER_MS,
        )  # fmt: skip

    def _on_decided(self, request: str, key: str, made: Struct | MpregError) -> None:
        if isinstance(made, MpregError):
            self._fail(request, made)
            return
        assert isinstance(made, DecisionMade)
        try:
            if not made.applied:
                made.check(key, self._state.id)
                raise LateWriteError(made.decided.index * STAMPS_PER_MS)  # a decision beyond its window came first
            self._reply(request, Written(made.written(key), self._state.wall_ms))
        except (LateWriteError, MpregError) as error:
            self._fail(request, error)

    # responses

    def _reply(self, request: str, response: Written | Late) -> None:
        self._requests.on_handled(request, "", msgspec.json.encode(response), "")

    def _fail(self, request: str, error: LateWriteError | MpregError) -> None:
        if isinstance(error, LateWriteError):
            self._reply(request, Late(error.stamp))
            return
        details, message = ErrorDetails(round(error.retry_after_s * MS_PER_S)), error.message[:ERROR_CHARACTERS_MAX]
        self._requests.on_handled(request, error.code, details.encode(), message, delivered=not error.definite)
