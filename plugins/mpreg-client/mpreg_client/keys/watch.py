"""Watches of one key, and of a hub's events, by long polling. Both survive a failover.

Each step asks a node for the next change after a revision. So a watch leaves no state at a node. Revisions are local to
a node: after a failover, the watch reads the key's current value. It may miss intermediate changes, but never the last
one, and it never yields a value older than one that it has yielded (`watch_progress.py`).
"""

from collections import deque
from collections.abc import Awaitable, Callable
from random import uniform
from typing import Any

import anyio
from msgspec.structs import replace

from mpreg_client.keys.watch_progress import NO_RANK, Content, Order, note_answer, note_version
from mpreg_client.values.typed import typed_entry
from mpreg_client.wire.services import EventsAnswer, EventsCall, WatchAnswer, WatchCall
from mpreg_core.api.members import Happening
from mpreg_core.api.state import DEFAULT_SCOPE, NOTHING, Scope, StateEntry
from mpreg_core.backoff import Backoff
from mpreg_core.errors import MpregError

WAIT_S = 25.0
"""Duration of one long poll."""

RECHECK_S = 5.0
"""Interval at which a watch rereads keys that it saw elsewhere, and that are absent at its node. If the removal of such
a key arrives there, nothing changes visibly."""

RETRY_S = Backoff(0.02, 2.0)


async def with_retries[A](ask: Callable[[], Awaitable[A]]) -> A:
    """Retry a call with exponential backoff and jitter. Raises only errors that are not retryable."""
    wait_s = RETRY_S.first
    while True:
        try:
            return await ask()
        except MpregError as error:
            if not error.retryable:
                raise
            await anyio.sleep(max(error.retry_after_s, uniform(wait_s / 2, wait_s)))
            wait_s = RETRY_S.after(wait_s)


class Watch[T = Any]:
    """An async iterator over the values of one key, from `KeysApi.watch`.

    :ivar entry: the `StateEntry` of the last value, or None if the key does not exist.
    :ivar gaps: how often values may have been missed, after a failover or because the consumer was slow. Values that
        gossip never delivered to the node are not counted.

    Example::

        await client.state.put("limits/mail", 50)
        watch = client.state.watch("limits/mail", int)
        async for limit in watch:
            print(limit, watch.entry.version, watch.gaps)
            break
    """

    def __init__(
        self,
        look: Callable[[WatchCall], Awaitable[WatchAnswer]],
        key: str,
        kind: Any,
        default: Any = NOTHING,
        scope: Scope = DEFAULT_SCOPE,
    ) -> None:
        self.entry: StateEntry[T] | None = None
        self.gaps = 0
        self._look = look
        self._kind = kind
        self._default = default
        self._next = WatchCall(key, scope, wait=WAIT_S)
        self._has_begun = False
        self._rank, self._life = NO_RANK, ""  # of the last value, and the node that gave it
        self._is_missing = False  # the key is absent at the node, and may still be on its way
        self._order = Order()
        self._content = Content()  # of the last value

    def __aiter__(self) -> Watch[T]:
        return self

    async def __anext__(self) -> T:
        while True:
            answer = await with_retries(lambda: self._look(self._next))
            self._next.life, self._next.revision = answer.life, answer.revision
            is_new = self._is_new(answer)
            self._next.wait = RECHECK_S if self._is_missing or self._order.has_deferred_keys else WAIT_S
            if (self._is_missing and not answer.is_news) or self._order.overdue():
                self._next.revision = 0
            if not is_new:
                continue
            self.gaps += self._has_begun and not answer.is_next
            self._has_begun, self.entry = True, answer.entry
            if answer.entry is not None:
                self.entry = typed_entry(answer.entry, self._kind)
                return self.entry.value
            if self._default is not NOTHING:
                default: T = self._default
                return default

    def _is_new(self, answer: WatchAnswer) -> bool:
        """Return True if a response has a value to yield, and note the watch's progress."""
        note_answer(self._next, answer)
        if answer.is_unrelated:
            self._rank = NO_RANK
        if not answer.is_news and not self._is_missing:
            return False
        key, is_elsewhere = self._next.key, answer.life != self._life
        has_no_trace = answer.entry is None and not answer.ranks and self.entry is not None
        self._is_missing = has_no_trace and is_elsewhere and self._order.may_arrive(key, self._rank, answer)
        if self._is_missing:
            return False
        rank = answer.ranks[0] if answer.ranks else (self._rank[0], self._rank[1] + (self.entry is not None), "")
        if is_elsewhere and self._order.is_older(key, rank, self._rank, answer):
            self._is_missing = answer.entry is None and self.entry is not None
            return False
        self._order.release(key)
        self._content = self._content.after(answer.entry, rank, self._rank)
        is_repeat = not self._differs(answer.entry) and (not answer.is_next or (is_elsewhere and bool(answer.ranks)))
        if self._content.is_restamped:
            is_repeat = True
            if self.entry is not None and answer.entry is not None:
                self.entry = replace(self.entry, version=answer.entry.version, expires=answer.entry.expires)
        if answer.ranks or self.entry is not None:
            self._rank, self._life = rank if answer.pool else NO_RANK, answer.life
            note_version(self._next, key, self._rank)
        return not (self._has_begun and is_repeat)

    def _differs(self, entry: StateEntry | None) -> bool:
        """True if an entry differs from the last one that the program saw."""
        if entry is None or self.entry is None:
            return entry is not self.entry
        return entry.version != self.entry.version


class Events:
    """Events of a hub, for one `async for`. `lost` counts those that the program was too slow for.

    `ask` asks a hub for the next ones, after those that `call` names.
    """

    def __init__(self, ask: Callable[[EventsCall], Awaitable[EventsAnswer]], call: EventsCall) -> None:
        self.lost = 0
        self._ask = ask
        self._next = call
        self._buffered: deque[Happening] = deque()

    def __aiter__(self) -> Events:
        return self

    async def __anext__(self) -> Happening:
        while not self._buffered:
            answer = await with_retries(lambda: self._ask(self._next))
            self._next.last, self._next.at = answer.last, answer.at
            self._buffered.extend(answer.events)
            self.lost += answer.lost
        return self._buffered.popleft()
