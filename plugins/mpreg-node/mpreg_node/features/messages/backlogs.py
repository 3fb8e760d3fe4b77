"""The at-least-once messages that this node's subscribers have got, and their programs have not read yet.

The spool keeps such a message. So a slow subscriber fills its topic's share of the spool, which slows the publishers
down. One that reads nothing for `UNREAD_S_MAX` with a full share is ended, so that the topic goes on without it.

A member of a queue group also returns messages to its group: all if it leaves or reads nothing for that long, and one
that it has skipped for that long, because its frame was lost or its task has failed.
"""

from collections.abc import Callable
from itertools import takewhile

from mpreg_core.contracts.events import SubscriberStalled
from mpreg_core.limits import UNREAD_S_MAX
from mpreg_core.units import NEVER_NS, NS_PER_S
from mpreg_node.features.messages.fanout import Fanout
from mpreg_node.features.messages.spool import Key, Spool
from mpreg_node.kernel.feature import Problem
from mpreg_node.kernel.state import NodeState
from mpreg_node.kernel.timers import Timer

CHECK_NS = 2 * NS_PER_S

SLOW_NS = 15 * NS_PER_S
"""A full backlog is reported if its oldest message is this old."""

UNREAD_NS = UNREAD_S_MAX * NS_PER_S


class Backlog:
    """One subscriber's unread messages, oldest first, each with the time of its delivery.

    It last read one, or had none, at `read_ns`. The newest one that it has read was delivered at `reached_ns`.
    While older ones are unread, `skipped` has such a time, and when that was noticed.
    """

    __slots__ = ("client", "keys", "reached_ns", "read_ns", "skipped")

    def __init__(self, client: str, now_ns: int) -> None:
        self.client, self.read_ns, self.reached_ns = client, now_ns, -1
        self.keys: dict[Key, int] = {}
        self.skipped: tuple[int, int] | None = None


class Backlogs(Timer):
    """The backlogs by token, and the tokens by message and client.

    `on_read` gets a message that all have read. `on_returned` gets one that a group's member has not, with its token.
    """

    def __init__(
        self,
        state: NodeState,
        spool: Spool,
        fanout: Fanout,
        on_read: Callable[[Key], None],
        on_returned: Callable[[Key, int], None],
    ) -> None:
        self._state = state
        self._spool = spool
        self._fanout = fanout
        self._local = fanout.local
        self._latest_ns = 0  # no two deliveries have the same time
        self._on_read = on_read
        self._on_returned = on_returned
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
            backlog.keys[key] = self._latest_ns = max(self._state.now_ns, self._latest_ns + 1)
            self._readers.setdefault(key, {}).setdefault(backlog.client, []).append(token)

    def is_awaited(self, key: Key, client: str) -> bool:
        """True if a client has yet to read a message."""
        return client in self._readers.get(key, ())

    def acknowledge(self, key: Key, client: str) -> None:
        """Note that all subscribers of a client have read a message. The empty client is this process."""
        for token in tuple(self._readers.get(key, {}).get(client, ())):
            backlog = self._by_token[token]
            backlog.read_ns, backlog.reached_ns = self._state.now_ns, max(backlog.reached_ns, backlog.keys[key])
            self._remove(key, token)
            if key not in self._readers:
                self._on_read(key)

    def load(self, avoided: int, token: int) -> int:
        """Return the length of a subscriber's backlog. The `avoided` one counts as having the longest."""
        if token == avoided:
            return len(self._spool) + 1
        return len(self._by_token[token].keys) if token in self._by_token else 0

    def unread_by(self, token: int) -> list[Key]:
        """Return a subscriber's backlog."""
        return list(self._by_token[token].keys) if token in self._by_token else []

    def release(self, token: int) -> None:
        """Wait for a subscriber no longer."""
        self._give_up(token, self.unread_by(token))

    def _give_up(self, token: int, keys: list[Key]) -> None:
        for key in keys:
            self._remove(key, token)
            if key in self._readers:
                continue
            if key[1]:
                self._on_returned(key, token)
            else:
                self._on_read(key)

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

    def on_deadline(self) -> None:
        """End the subscribers that hold their publishers up. A pause of this process does not count."""
        state = self._state
        for token, backlog in list(self._by_token.items()):
            if token in self._by_token and state.now_ns - state.woke_ns >= UNREAD_NS:
                self._check(token, backlog)
        self.due_ns = state.now_ns + CHECK_NS if self._by_token else NEVER_NS

    def _blocked_topic(self, backlog: Backlog) -> str:
        """Return the topic of a backlog's newest message if that has no room, unless others' backlogs are the cause."""
        newest = self._spool.get(next(reversed(backlog.keys)))
        if newest is None or 4 * len(backlog.keys) * len(self._by_token) < self._spool.count(newest.kept.record.topic):
            return ""
        return "" if self._spool.has_room(newest.kept.record, newest.publisher) else newest.kept.record.topic

    def problems(self) -> list[Problem]:
        """Report the subscriber with the longest backlog among those that hold their publishers up."""
        slow = [
            (len(backlog.keys), token)
            for token, backlog in self._by_token.items()
            if self._state.now_ns - next(iter(backlog.keys.values())) >= SLOW_NS and self._blocked_topic(backlog)
        ]
        if not slow:
            return []
        count, token = max(slow)
        me, member = self._state.id, self._local[token]
        who = f"the client at {member.client}" if member.client else "a program in the node, or an HTTP stream"
        return [
            Problem(
                "slow_subscriber",
                me,
                f"a subscriber of {member.pattern!r:.120} at {me} has {count} unread messages: {who}",
            )
        ]

    def _check(self, token: int, backlog: Backlog) -> None:
        state, member = self._state, self._local[token]
        is_idle = state.now_ns - backlog.read_ns >= UNREAD_NS
        if is_idle and member.acknowledges and (topic := self._blocked_topic(backlog)):
            self.release(token)
            if member.queue:  # it must get no further message. Its program learns of that only when it reads again
                self._fanout.unsubscribe(token)
            state.exceeded("UNREAD_S_MAX")
            state.emit(None, SubscriberStalled(topic, backlog.client, member.queue))
        elif member.queue and is_idle:
            self.release(token)
        elif member.queue:
            self._return_skipped(token, backlog)

    def _return_skipped(self, token: int, backlog: Backlog) -> None:
        now_ns, oldest_ns = self._state.now_ns, next(iter(backlog.keys.values()))
        if backlog.skipped is None or oldest_ns > backlog.skipped[0]:
            backlog.skipped = (backlog.reached_ns, now_ns) if oldest_ns < backlog.reached_ns else None
        elif now_ns - backlog.skipped[1] >= UNREAD_NS:
            reached_ns = backlog.skipped[0]
            self._give_up(token, list(takewhile(lambda key: backlog.keys[key] < reached_ns, backlog.keys)))
