"""Calls that wait for their numbered answers."""

import time
from collections.abc import Callable

from msgspec import Struct, structs

from mpreg_client.link import Link
from mpreg_client.runtime.timers import Deadlines, OneShot, one_shots
from mpreg_client.wire.frames import Answer, Ask, Done, Publish
from mpreg_core.errors import MpregError, UnavailableError

UNREAD_MAX = 1_000


class Waiting:
    """One call. `again` says that its message may be sent once more elsewhere; `answer` stays None when time is up.

    `link` is the connection that the answer is to come by, or None while no hub has the message. `lost` says that a hub
    which had it is gone: whatever comes now, the call may have taken effect.
    """

    __slots__ = ("_begun_s", "again", "answer", "ended", "is_over", "link", "lost", "message")

    def __init__(self, ended: OneShot[None], message: Struct, *, again: bool) -> None:
        self._begun_s = time.monotonic()
        self.ended = ended
        self.message = message
        self.again = again
        self.link: Link | None = None
        self.lost = False
        self.is_over = False  # `ended` is done as well when whoever waits was cancelled
        self.answer: Answer | Done | MpregError | None = None

    @property
    def is_definite(self) -> bool:
        """If certainly nobody has begun with it."""
        return self.link is None and not self.lost

    def send(self, link: Link) -> None:
        """Send the message; if the connection takes no more, that is the end."""
        self.link = link
        passed_ms = int((time.monotonic() - self._begun_s) * 1000)
        try:
            link.put(_shortened(self.message, passed_ms) if passed_ms else self.message)
        except UnavailableError as error:
            self.end(error)

    def end(self, answer: Answer | Done | MpregError | None) -> None:
        """There is an answer, or there will be none."""
        if not self.is_over:
            self.is_over, self.answer = True, answer
            if not self.ended.done():
                self.ended.set_result(None)


def _shortened(message: Struct, passed_ms: int) -> Struct:
    """A message that waited for its hub: the hub has only the time that is left to answer it."""
    if isinstance(message, Ask):
        return structs.replace(message, budget_ms=max(1, message.budget_ms - passed_ms))
    if isinstance(message, Publish):
        return structs.replace(message, wait_ms=max(0, message.wait_ms - passed_ms))
    return message


class WaitingRoom:
    """The calls by number. `run` must run meanwhile."""

    def __init__(self) -> None:
        self._calls: dict[int, Waiting] = {}
        self._deadlines = Deadlines[int](self._late, self._calls.__contains__)
        self._one_shot = one_shots()
        self._last = 0
        self._unread: dict[int, Callable[[bytes], None]] = {}
        self.run = self._deadlines.run

    @property
    def has_unread(self) -> bool:
        """True if somebody wants to hear of the answer to a call that was cancelled."""
        return bool(self._unread)

    def new_number(self) -> int:
        """For one call."""
        self._last += 1
        return self._last

    def enter(self, number: int, message: Struct, timeout_s: float, *, again: bool) -> Waiting:
        """Wait from now on; `leave` must follow."""
        waiting = self._calls[number] = Waiting(self._one_shot(), message, again=again)
        self._deadlines.add(number, timeout_s)
        return waiting

    def leave(self, number: int) -> None:
        """It waits no longer."""
        self._calls.pop(number, None)

    def answer(self, answer: Answer | Done) -> None:
        """An answer came; one that nobody waits for is late."""
        waiting = self._calls.get(answer.number)
        if waiting is not None:
            waiting.end(answer)
        elif answer.number in self._unread and isinstance(answer, Answer) and not answer.code:
            self._unread.pop(answer.number)(answer.payload)

    def cancelled(self, number: int, unread: Callable[[bytes], None]) -> None:
        """Whoever waited was cancelled. If there is an answer, or if one still comes, `unread` gets its payload."""
        answer = self._calls[number].answer
        if isinstance(answer, Answer) and not answer.code:
            unread(answer.payload)
        else:
            self._unread[number] = unread
            if len(self._unread) > UNREAD_MAX:
                del self._unread[next(iter(self._unread))]

    def refused(self, number: int) -> Waiting | None:
        """A hub did not begin with a call: it waits for another one."""
        waiting = self._calls.get(number)
        if waiting is not None:
            waiting.link = None
        return waiting

    def of(self, link: Link | None) -> list[Waiting]:
        """The calls whose answer is to come by a connection; those that have none, for None."""
        return [waiting for waiting in self._calls.values() if waiting.link is link and not waiting.is_over]

    def _late(self, number: int) -> None:
        self._calls[number].end(None)
