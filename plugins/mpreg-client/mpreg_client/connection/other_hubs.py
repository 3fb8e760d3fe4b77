"""Hedging across hubs: what a client gives back also goes to its other hubs, if its own hub is slow to decide.

That hub may be cut off from its pool. The client stays there, because the hub may still serve requests and messages.
Only the settling of jobs and the release of locks are hedged, which a pool can get twice. The renewal of a lock is not:
a holder whose other writes all fail must lose its lock.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from random import sample
from typing import Protocol

import anyio
from anyio.abc import TaskGroup
from msgspec import Struct, structs

from mpreg_client.connection.hub_selection import HubSelector
from mpreg_client.connection.link import BrokenLinkError, Link
from mpreg_client.connection.pending_calls import PendingCalls
from mpreg_client.runtime.background import DelayedTask
from mpreg_client.runtime.hub_hedge import Hedge
from mpreg_client.wire.frames import Answer, ClientRequest
from mpreg_client.wire.outcomes import HUB_LOST, error_at
from mpreg_core.api.state import Scope
from mpreg_core.errors import MpregError

STAGGER_S = 0.5
"""Time that one of the other hubs has before the next one is asked, too."""

GRACE_S = 2.0
"""Time that the other hubs have together within the call's timeout, even if the client's own hub fails earlier."""

IDLE_S = 5.0
"""Time for a connection to open, and the interval at which it is closed if it has no call."""


class Send(Protocol):
    """Sends a request on a link, or without one to the client's own hub. Raises the error of its answer."""

    def __call__(self, request: ClientRequest, /, *, link: Link | None) -> Awaitable[Answer]: ...


class _Connection:
    """`link` is None while it opens, and if that has failed."""

    def __init__(self) -> None:
        self.link: Link | None = None
        self.is_settled = anyio.Event()


class OtherHubs:
    """Connections to the client's other hubs, which are opened on demand. `run` must be running."""

    def __init__(self, selector: HubSelector, pending: PendingCalls) -> None:
        self._selector = selector
        self._pending = pending
        self._connections: dict[tuple[str, int], _Connection] = {}
        self._tasks: TaskGroup | None = None

    async def run(self) -> None:
        """Run the connections, until cancelled."""
        try:
            async with anyio.create_task_group() as self._tasks:
                await anyio.sleep_forever()
        finally:
            self._tasks = None

    async def hedged(self, request: ClientRequest, timeout_s: float, hedge: Hedge, home: Link, send: Send) -> Answer:
        """Return the first success of a request, or raise the error of the client's own hub."""
        end, is_sent = anyio.current_time() + min(timeout_s, hedge.after_s + GRACE_S), False

        async def send_at(link: Link) -> Answer | None:
            nonlocal is_sent
            if not _have_same_pool(link, home, hedge.scope):
                return None
            is_sent = True
            return await send(structs.replace(request, number=self._pending.new_number()), link=link)

        async def answer_instead() -> None:
            if answer := await self._first_success(home, send_at):
                self._pending.answer(structs.replace(answer, number=request.number))

        delayed = DelayedTask(hedge.after_s, answer_instead)
        try:
            return await send(request, link=None)
        except MpregError as error:
            delayed.cancel()
            if error.retryable and (left_s := min(GRACE_S, end - anyio.current_time())) > 0:
                with anyio.move_on_after(left_s):
                    if answer := await self._first_success(home, send_at):
                        return answer
            error.definite = error.definite and not is_sent
            raise
        finally:
            delayed.cancel()

    async def _first_success(self, home: Link, send_at: Callable[[Link], Awaitable[Answer | None]]) -> Answer | None:
        """Ask the other hubs in random order, until one succeeds."""
        answers: list[Answer] = []

        async def attempt(address: tuple[str, int], ended: anyio.Event) -> None:
            with suppress(MpregError):
                if (link := await self._link(address)) and (answer := await send_at(link)):
                    answers.append(answer)
                    attempts.cancel_scope.cancel()
            ended.set()

        others = [address for address in self._selector.addresses if address != home.address]
        async with anyio.create_task_group() as attempts:
            for address in sample(others, len(others)):
                ended = anyio.Event()
                attempts.start_soon(attempt, address, ended)
                with anyio.move_on_after(STAGGER_S):
                    await ended.wait()
        return answers[0] if answers else None

    async def _link(self, address: tuple[str, int]) -> Link | None:
        if self._tasks is None:
            return None
        if (connection := self._connections.get(address)) is None:
            connection = self._connections[address] = _Connection()
            self._tasks.start_soon(self._use, address, connection)
        await connection.is_settled.wait()
        return connection.link

    async def _use(self, address: tuple[str, int], connection: _Connection) -> None:
        """Open a connection, and run it until it breaks or is idle."""
        try:
            with anyio.move_on_after(IDLE_S):
                connection.link = await self._selector.open(address)
            connection.is_settled.set()
            if connection.link is not None:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._end_when_idle, connection.link)
                    await connection.link.run(tasks, self._on_messages)
        except* BrokenLinkError, MpregError:
            pass
        finally:
            link, connection.link = connection.link, None
            connection.is_settled.set()
            del self._connections[address]
            if link is not None:
                for waiting in self._pending.of(link):
                    waiting.end(error_at(HUB_LOST, link.hub))
                await link.close()

    async def _end_when_idle(self, link: Link) -> None:
        await anyio.sleep(IDLE_S)
        while self._pending.of(link):
            link.ping()  # the hub ends a silent session
            await anyio.sleep(IDLE_S)
        raise BrokenLinkError(f"the client disconnected from {link.hub}")

    def _on_messages(self, messages: Sequence[Struct]) -> None:
        for message in messages:
            if isinstance(message, Answer):
                self._pending.answer(message)


def _have_same_pool(one: Link, other: Link, scope: Scope) -> bool:
    """True if one pool decides for a scope at both hubs."""
    return scope == "federation" or (scope == "region" and one.region == other.region)
