"""The publishers that wait at this node: for room in the spool, or until the hub of a leaf has their message."""

from collections import deque
from collections.abc import Callable

from mpreg_core.errors import OverloadedError, UnavailableError
from mpreg_core.limits import CUSTODY_BYTES_MAX, DELAYED_MESSAGES_MAX
from mpreg_core.units import NEVER_NS, NS_PER_MS
from mpreg_node.features.messages.fanout import Fanout
from mpreg_node.features.messages.store_and_forward import StoreAndForward
from mpreg_node.features.messages.unclaimed import HeldMessage, Taken
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

RETRY_NS = 20 * NS_PER_MS


class WaitingPublishers(Timer):
    """`_delayed` has the messages without room by topic, each with the call that publishes it.

    A leaf without a disk would lose what only it has. So it confirms a message only when its hub has taken that, and
    keeps it in `_unconfirmed` until then.
    """

    def __init__(self, state: NodeState, fanout: Fanout, custody: StoreAndForward) -> None:
        self._state = state
        self._fanout = fanout
        self._custody = custody
        self._delayed: dict[str, deque[tuple[HeldMessage, Callable[[], None]]]] = {}
        self._count = self._bytes = 0
        self._unconfirmed: dict[str, tuple[HeldMessage, Taken]] = {}
        custody.on_progress = self._confirm_if_passed_on

    def when_room(self, held: HeldMessage, publish: Callable[[], None]) -> None:
        """Call `publish` as soon as the message fits, after the earlier ones of its topic. Else refuse it."""
        topic, size = held.record.topic, held.record.size
        is_full = self._count >= DELAYED_MESSAGES_MAX or 4 * (self._bytes + size) > CUSTODY_BYTES_MAX
        if topic not in self._delayed and not self._obstacle(held):
            publish()
        elif is_full or held.deadline_ns <= self._state.now_ns:
            self._refuse(held)
        else:
            self._delayed.setdefault(topic, deque()).append((held, publish))
            self._count, self._bytes = self._count + 1, self._bytes + size
            self._wake()

    def _obstacle(self, held: HeldMessage) -> str:
        record, has_room = held.record, self._custody.has_room
        if record.at_least_once and not has_room(record, held.publisher):
            kind, name, _ = self._custody.kept.full_account(record, held.publisher) or ("topic", record.topic, 0)
            return f"subscribers have yet to read the earlier messages of the {kind} {name!r:.200}"
        if not all(has_room(record, queue=group) for group in self._fanout.bound.matching(record.topic)):
            return "too many messages wait for a queue that is bound to it"
        return ""

    def _refuse(self, held: HeldMessage) -> None:
        why = self._obstacle(held) or "too many publishers wait before it"
        message = f"this node has no room for a message on {held.record.topic!r}, because {why}"
        held.done(OverloadedError(f"{message}; retry later, or see `mpreg doctor`", where=self._state.id))

    def confirm(self, held: HeldMessage, taken: Taken) -> None:
        """Tell the publisher as soon as its message would survive this process."""
        if self._state.settings.durable or not self._fanout.propagation.is_leaf:
            self._custody.journaled.when_durable(lambda: held.done(taken))
        else:
            self._unconfirmed[taken.id] = held, taken
            self._confirm_if_passed_on(taken.id)
            self._wake()

    def _confirm_if_passed_on(self, message_id: str) -> None:
        if (waiting := self._unconfirmed.get(message_id)) is not None and self._custody.is_passed_on(waiting[0].record):
            del self._unconfirmed[message_id]
            waiting[0].done(waiting[1])

    def _wake(self) -> None:
        if self._delayed or self._unconfirmed:
            self.due_ns = min(self.due_ns, self._state.now_ns + RETRY_NS)

    def on_deadline(self) -> None:
        """Publish what fits now, and fail the publishers whose time is up."""
        self.due_ns = NEVER_NS
        for topic in list(self._delayed):
            self._review(topic)
        for message_id, (held, _) in list(self._unconfirmed.items()):
            self._confirm_if_passed_on(message_id)
            if held.deadline_ns <= self._state.now_ns and message_id in self._unconfirmed:
                del self._unconfirmed[message_id]
                why = "this leaf has no node.data_dir, and no hub has taken the message in time: it may still arrive"
                held.done(UnavailableError(why, where=self._state.id, definite=False))
        self._wake()

    def _review(self, topic: str) -> None:
        left: deque[tuple[HeldMessage, Callable[[], None]]] = deque()
        for held, publish in self._delayed.pop(topic):
            fits = not left and not self._obstacle(held)
            if not fits and self._state.now_ns < held.deadline_ns:
                left.append((held, publish))
                continue
            self._count, self._bytes = self._count - 1, self._bytes - held.record.size
            if fits:
                publish()
            else:
                self._refuse(held)
        if left:
            self._delayed[topic] = left
