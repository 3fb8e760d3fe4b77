"""The server of polled bodies: buffers request parts for the handler, and reply parts for the caller."""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import suppress
from functools import partial
from uuid import uuid4

import anyio
import msgspec
from anyio.abc import TaskGroup

from mpreg_client.bodies.compat.messages import AHEAD, Ended, Fetch, Part, Stay
from mpreg_client.bodies.compat.replies import Outgoing
from mpreg_client.bodies.parts import BodyHandler
from mpreg_client.bodies.requests import run_handler
from mpreg_client.runtime.background import run_contained, spawn_detached
from mpreg_client.runtime.handler_call import stops_task
from mpreg_client.runtime.nesting import OpenCall, running_call
from mpreg_client.runtime.slots import Slots
from mpreg_client.wire.parts import IDLE_S
from mpreg_client.wire.payload import carry
from mpreg_core.api.messages import Body, Json, MessagesApi, Request
from mpreg_core.errors import (
    DeclinedError,
    HandlerError,
    InvalidInputError,
    MpregError,
    NotFoundError,
    OverloadedError,
    PayloadTooLargeError,
    RequestTimeoutError,
    in_words,
)
from mpreg_core.limits import BODY_BYTES_MAX, REQUEST_TIMEOUT_S_MAX

REMEMBERED_MAX = 256
"""Maximum number of finished bodies kept, for `IDLE_S` at most: their last parts may be requested again."""


class Incoming:
    """The server's side of a request body: the parts that the handler has not read yet, by number.

    Its name is a capability to read and write it: it is random, and only the caller gets it. The sender is not
    checked, because a client chooses its own name, and may move to another hub while the body is open.
    """

    def __init__(self) -> None:
        self.name = uuid4().hex
        self._parts: dict[int, Part] = {}
        self._next = 0
        self._bytes = 0
        self._received = anyio.Event()
        self._taken = anyio.Event()
        self.ended = anyio.Event()
        self.stays = anyio.Event()  # a `Stay` is in flight
        self.scope = anyio.CancelScope()  # of the handler, and of the reply that it makes
        self.over = anyio.Event()  # nothing runs for it any more, and its caller has all of the reply
        self.result = Ended(None)
        self.outgoing: Outgoing | None = None
        self.error: MpregError | None = None
        self.is_cancelled = False

    def cancel(self) -> None:
        """End the handler, because its caller has left."""
        self.is_cancelled = True
        self.scope.cancel()

    async def put(self, part: Part) -> None:
        """Buffer a part as soon as the window allows it. A duplicate is ignored."""
        while part.number >= self._next + AHEAD and not self.ended.is_set():
            await self._taken.wait()
        if self.error is not None:
            raise self.error
        if self.ended.is_set():
            return  # the handler has stopped reading
        if part.number >= self._next and part.number not in self._parts:
            self._bytes += len(part.data)
            if self._bytes > BODY_BYTES_MAX:
                self.error = PayloadTooLargeError(f"expected a body of at most {BODY_BYTES_MAX} bytes")
                self._received.set()
                raise self.error
            self._parts[part.number] = part
            self._received.set()

    async def read(self) -> AsyncGenerator[bytes]:
        """The parts in order. Raises `RequestTimeoutError` when the next does not come, `PayloadTooLargeError`."""
        while True:
            while self._next not in self._parts:
                if self.error is not None:
                    raise self.error
                self._received = anyio.Event()
                with anyio.move_on_after(IDLE_S) as scope:
                    await self._received.wait()
                if scope.cancelled_caught:
                    raise RequestTimeoutError(f"no part {self._next} of the body came in {IDLE_S:g} s")
            part = self._parts.pop(self._next)
            self._next += 1
            self.wake()
            if part.last:
                return
            yield part.data

    def wake(self) -> None:
        """Wake the waiters: there is room, or the body has ended."""
        taken, self._taken = self._taken, anyio.Event()
        taken.set()

    def end(self, result: Ended | MpregError) -> None:
        """The handler has returned, or raised; or the reply that it returned broke off."""
        if self.outgoing is not None and isinstance(result, MpregError):
            self.outgoing.fail(result)
        elif isinstance(result, MpregError):
            self.error = result
        else:
            self.result = result
        self._parts.clear()  # the handler takes no more
        self.ended.set()
        self.wake()


class PolledBodies:
    """The polled bodies of one service at one server. `take` handles the service `parts`."""

    def __init__(self, server: MessagesApi, handler: BodyHandler, tasks: TaskGroup, parts: str, slots: Slots) -> None:
        self._slots = slots
        self._server = server
        self._handler = handler
        self._tasks = tasks
        self._open: dict[str, Incoming] = {}  # and those that are remembered
        self._remembered: deque[anyio.CancelScope] = deque()  # as long as one lasts, its body is; the oldest first
        self.parts = parts

    def __len__(self) -> int:
        return sum(not it.over.is_set() for it in self._open.values())

    async def open(self, request: Request) -> Json:
        """Open a body, and start its handler."""
        if not self._slots.try_acquire():
            raise DeclinedError(f"{self._slots.limit} bodies are open at this program, which is the limit")
        incoming = Incoming()
        self._open[incoming.name] = incoming
        self._tasks.start_soon(self._supervise, request, incoming)
        self._tasks.start_soon(self._stay, request, incoming)
        try:
            await incoming.stays.wait()
        except BaseException:  # the caller is gone, and will never learn the body's name
            incoming.cancel()
            raise
        return {"body": incoming.name, "parts": self.parts}

    async def _stay(self, request: Request, incoming: Incoming) -> None:
        """Send a `Stay` through the local node, which may begin to drain before the caller's `Stay` arrives."""
        stay: Json = msgspec.to_builtins(Stay(incoming.name))
        here, timeout_s = request.path[-1], REQUEST_TIMEOUT_S_MAX
        with suppress(MpregError):
            await self._server.request(self.parts, stay, target=here, timeout=timeout_s, idempotent=True)
        incoming.stays.set()

    async def _supervise(self, request: Request, incoming: Incoming) -> None:
        """Run the handler outside of the task group, which it would cancel along with its own task."""
        spawn_detached(partial(run_contained, partial(self._run, request, incoming)))
        try:
            await incoming.over.wait()
            if not incoming.scope.cancel_called:
                await self._remember()
        finally:
            incoming.scope.cancel()
            with anyio.CancelScope(shield=True):
                await incoming.over.wait()
            del self._open[incoming.name]

    async def _run(self, request: Request, incoming: Incoming) -> None:
        vars(request)["call"] = OpenCall(lambda: incoming.is_cancelled or incoming.over.is_set())
        running_call.set(None)  # the body outlives the call that opened it
        try:
            with incoming.scope:
                result = await run_handler(self._handler, request, incoming.read())
                if isinstance(result, AsyncIterator):
                    incoming.outgoing = Outgoing()
                    incoming.end(Ended(None, body_follows=True))
                    await incoming.outgoing.fill(incoming.name, result)
                else:
                    incoming.end(Ended(*_carried(result)))
            if incoming.scope.cancelled_caught:
                incoming.end(_not_open(incoming.name))
        except DeclinedError as error:  # the body is open here, so it cannot move on
            incoming.end(OverloadedError(error.message))
        except MpregError as error:
            incoming.end(error)
        except BaseException as error:  # user code: the caller gets the error
            incoming.end(HandlerError(in_words(error)))
            if stops_task(error):
                raise
        finally:
            self._slots.release()
            incoming.over.set()

    async def _remember(self) -> None:
        """Wait until the retention of a finished body ends."""
        with anyio.move_on_after(IDLE_S) as scope:
            self._remembered.append(scope)
            if len(self._remembered) > REMEMBERED_MAX:
                self._remembered.popleft().cancel()
            await anyio.sleep_forever()

    async def take(self, request: Request) -> Json:
        """Handle a `Part`, a `Fetch` or a `Stay`."""
        try:
            asked = msgspec.convert(request.payload, Part | Fetch | Stay)
        except msgspec.ValidationError as error:
            raise InvalidInputError(f"expected a part of a body, or a request for one: {error}") from None
        incoming = self._open.get(asked.body)
        if incoming is None:
            raise _not_open(asked.body)
        if isinstance(asked, Stay):
            incoming.stays.set()
            await incoming.over.wait()
            return None
        answer = await (self._give(incoming, asked) if isinstance(asked, Fetch) else self._keep(incoming, asked))
        encoded: Json = msgspec.to_builtins(answer)
        return encoded

    async def wait_idle(self) -> None:
        """Wait until the open bodies have ended."""
        for incoming in tuple(self._open.values()):
            await incoming.over.wait()

    async def _keep(self, incoming: Incoming, part: Part) -> Ended | None:
        await incoming.put(part)
        if not part.last:
            return None
        await incoming.ended.wait()
        if incoming.error is not None:
            raise incoming.error
        return incoming.result

    async def _give(self, incoming: Incoming, fetch: Fetch) -> Part | None:
        if fetch.stop:
            incoming.cancel()
            return None
        if incoming.outgoing is None:
            raise InvalidInputError(f"the reply to {fetch.body!r} is no body")
        return await incoming.outgoing.give(fetch.number)


def _not_open(body: str) -> NotFoundError:
    return NotFoundError(f"no body {body!r} is open here: it has ended, or another instance has it")


def _carried(answer: Body) -> tuple[Json, bytes | None]:
    try:
        return carry(answer)
    except InvalidInputError as error:
        raise HandlerError(f"the handler's reply: {error.message}") from None
