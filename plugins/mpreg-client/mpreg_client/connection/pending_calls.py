"""The client's calls in flight, by their sequence number."""

import time
from functools import partial
from itertools import count

from msgspec import Struct, structs

from mpreg_client.connection.link import Link
from mpreg_client.runtime.call_path import CallPath
from mpreg_client.runtime.timers import Deadlines, OneShot, one_shots
from mpreg_client.wire.frames import Answer, ClientRequest, Done, Part, Publish
from mpreg_client.wire.parts import GO_AWAY
from mpreg_core.errors import MpregError, UnavailableError


class PendingCall(Struct, eq=False):
    """One call in flight.

    `again` is true if it may be retried at another hub. `answer` stays None after a timeout. `link` is the connection
    on which the response is due, or None while no hub has the call. `lost` is true if a hub that had the call is gone:
    whatever comes now, the call may have taken effect.
    """

    ended: OneShot[None]
    message: Struct
    again: bool
    begun_s: float
    link: Link | None = None
    lost: bool = False
    is_over: bool = False  # `ended` is done as well if the caller was cancelled
    answer: Answer | Done | MpregError | None = None

    @property
    def is_definite(self) -> bool:
        """True if the call certainly has not begun."""
        return self.link is None and not self.lost

    def send(self, link: Link) -> None:
        """Send the message. If the send buffer is full, the call fails."""
        self.link = link
        try:
            link.put(_timed(self.message, self.begun_s, link))
        except UnavailableError as error:
            self.end(error)

    def end(self, answer: Answer | Done | MpregError | None) -> None:
        """Complete the call with a response, an error, or None."""
        if not self.is_over:
            self.is_over, self.answer = True, answer
            if not self.ended.done():
                self.ended.set_result(None)


def _timed(message: Struct, begun_s: float, link: Link) -> Struct:
    """Reduce a request's time budget by the time that it waited for a hub, and set its deadline for that hub."""
    now_s = time.monotonic()
    passed_ms = int((now_s - begun_s) * 1000)
    if isinstance(message, ClientRequest):
        deadline_ns = link.hub_time_ns(begun_s + message.budget_ms / 1000, now_s)
        if not passed_ms:
            return structs.replace(message, deadline_ns=deadline_ns)
        return structs.replace(message, budget_ms=max(1, message.budget_ms - passed_ms), deadline_ns=deadline_ns)
    if passed_ms and isinstance(message, Publish):
        return structs.replace(message, wait_ms=max(0, message.wait_ms - passed_ms))
    return message


class PendingCalls:
    """The calls in flight and their deadlines. `run` must be running."""

    def __init__(self) -> None:
        self._calls: dict[int, PendingCall] = {}
        self._deadlines = Deadlines[int](self._late, self._calls.__contains__)
        self._one_shot = one_shots()
        self.new_number = count(1).__next__
        self.paths: dict[int, CallPath] = {}  # of the requests that take parts
        self.run = self._deadlines.run

    def enter(self, number: int, message: Struct, timeout_s: float, *, again: bool) -> PendingCall:
        """Add a call. `leave` must follow."""
        waiting = self._calls[number] = PendingCall(self._one_shot(), message, again, time.monotonic())
        self._deadlines.add(number, timeout_s)
        return waiting

    def leave(self, number: int) -> None:
        """Remove a call."""
        self._calls.pop(number, None)

    def answer(self, answer: Answer | Done) -> None:
        """Complete a call with its response. A response that no call waits for is late."""
        waiting = self._calls.get(answer.number)
        if waiting is not None:
            waiting.end(answer)

    def on_part(self, link: Link, number: int, part: Part) -> None:
        """Handle a part of a request. From the first one on, the request has no deadline, and is not sent again."""
        path, waiting = self.paths.get(number), self._calls.get(number)
        if path is not None and waiting is not None and waiting.link is link:
            if path.buffer is not link:
                waiting.again, path.buffer, path.send = False, link, partial(link.put_part, number)
                path.windows = link.windows
            path.receive(part.payload, part.has_items)

    def go_away(self, link: Link) -> None:
        """Have the open calls of a connection look for another path."""
        for path in self.paths.values():
            if path.buffer is link:
                path.on_part(GO_AWAY)

    def refused(self, number: int) -> PendingCall | None:
        """Hold a call for another hub, because this one refused it before it began."""
        waiting = self._calls.get(number)
        if waiting is not None:
            waiting.link = None
        return waiting

    def of(self, link: Link | None) -> list[PendingCall]:
        """Return the calls whose response is due on a connection; for None, those that have no connection."""
        return [waiting for waiting in self._calls.values() if waiting.link is link and not waiting.is_over]

    def _late(self, number: int) -> None:
        if number not in self.paths or not self.paths[number].accepted_ns:
            self._calls[number].end(None)
