"""The at-least-once messages that this node's subscribers have got, and their programs have not read yet.

The spool keeps such a message. So a slow subscriber fills its topic's share of the spool, which slows the publishers
down. One that reads nothing for `UNREAD_S_MAX` with a full share is ended, so that the topic goes on without it.
"""

from collections.abc import Callable

from mpreg_core.contracts.events import SubscriberStalled
from mpreg_core.limits import UNREAD_S_MAX
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.features.messages.spool import Key, Spool
from mpreg_node.features.messages.subscribers import Subscribers
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

CHECK_NS = 2 * NS_PER_S


class Backlog:
    """One subscriber's unread messages, oldest first, and when it last read one or had none."""

    __slots__ = ("client", "keys", "read_ns")

    def __init__(self, client: str, now_ns: int) -> None:
        self.client, self.read_ns = client, now_ns
        self.keys: dict[Key, None] = {}


class Backlogs(Timer):
    """The backlogs by token, and the tokens by message and client. `on_read` gets a message that all have read."""

    def __init__(self, state: NodeState, spool: Spool, local: Subscribers, on_read: Callable[[Key], None]) -> None:
        self._state = state
        self._spool = spool
        self._local = local
        self._on_read = on_read
        self._by_token: dict[int, Backlog] = {}
        self._readers: dict[Key, dict[str, list[int]]] = {}

    def __contains__(self, key: Key) -> bool:
        return key in self._readers

    def add(self, key: Key, token: int) -> None:
        """Note that a subscriber gets a message."""
        if (backlog := self._by_token.get(token)) is None:
            backlog = self._by_token[token] = Backlog(self._local[token].client, self._state.now_ns)
            self.due_ns = min(self.due_ns, self._state.now_ns + CHECK_NS)
        if key not in backlog.keys:
            backlog.keys[key] = None
            self._readers.setdefault(key, {}).setdefault(backlog.client, []).append(token)

    def is_awaited(self, key: Key, client: str) -> bool:
        """True if a client has yet to read a message."""
        return client in self._readers.get(key, ())

    def acknowledge(self, key: Key, client: str) -> None:
        """Note that all subscribers of a client have read a message. The empty client is this process."""
        for token in tuple(self._readers.get(key, {}).get(client, ())):
            self._by_token[token].read_ns = self._state.now_ns
            self._remove(key, token)

    def unread_by(self, token: int) -> list[Key]:
        """Return a subscriber's backlog."""
        return list(self._by_token[token].keys) if token in self._by_token else []

    def release(self, token: int) -> None:
        """Wait for a subscriber no longer."""
        for key in self.unread_by(token):
            self._remove(key, token)

    def _remove(self, key: Key, token: int) -> None:
        backlog, readers = self._by_token[token], self._readers[key]
        del backlog.keys[key]
        if not backlog.keys:
            del self._by_token[token]
        readers[backlog.client].remove(token)
        if not readers[backlog.client]:
            del readers[backlog.client]
        if not readers:
            del self._readers[key]
            self._on_read(key)

    def on_deadline(self) -> None:
        """End the subscribers that hold their publishers up. A pause of this process does not count."""
        state = self._state
        stalled = [
            (token, backlog.client, entry.kept.record)
            for token, backlog in self._by_token.items()
            if state.now_ns - max(backlog.read_ns, state.woke_ns) >= UNREAD_S_MAX * NS_PER_S
            and (entry := self._spool.get(next(reversed(backlog.keys)))) is not None
            and not self._spool.has_room(entry.kept.record, entry.publisher)
        ]
        for token, client, record in stalled:
            self.release(token)
            state.exceeded("UNREAD_S_MAX")
            state.emit(None, SubscriberStalled(record.topic, client))
        self.due_ns = state.now_ns + CHECK_NS if self._by_token else NEVER_NS
