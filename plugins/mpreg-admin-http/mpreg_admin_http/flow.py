"""When a connection of uvicorn reads, and when it leaves the bytes to TCP."""

import asyncio
from collections.abc import Callable

from uvicorn.protocols.http.flow_control import HIGH_WATER_LIMIT, FlowControl


class Flow(FlowControl):
    """Reads as long as few bytes wait.

    uvicorn stops at the first byte of a later request, so it does not see that the client has gone. And it reads on
    whenever a request asks for its body, however many later requests wait already.

    `ahead` gives the bytes of later requests, `body` those that the open one has not taken. `given_up` is called if an
    answer no longer waits for its client to read.
    """

    def __init__(
        self,
        transport: asyncio.Transport,
        ahead: Callable[[], int],
        body: Callable[[], int],
        given_up: Callable[[], object],
    ) -> None:
        super().__init__(transport)
        self._ahead, self._body, self._given_up = ahead, body, given_up

    def end(self) -> None:
        """Let go of the lost connection. Else both would hold each other until Python looks for old garbage."""
        self._ahead = self._body = self._given_up = int  # gives 0
        self.read_paused = False

    def pause_reading(self) -> None:
        """Only if much waits."""
        if self._ahead() + self._body() > HIGH_WATER_LIMIT:
            super().pause_reading()

    def resume_reading(self) -> None:
        """Not while many later requests wait."""
        if self.read_paused and self._ahead() <= HIGH_WATER_LIMIT:
            super().resume_reading()

    async def drain(self) -> None:
        """Wait until the client reads."""
        try:
            await super().drain()
        except asyncio.CancelledError:
            self._given_up()
            raise
