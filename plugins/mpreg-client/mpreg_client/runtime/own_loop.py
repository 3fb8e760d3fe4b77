"""The event loop that a client or node runs in. Its sockets and futures are of no use in any other."""

import asyncio
import sys
from collections.abc import Callable

from mpreg_core.errors import InvalidInputError
from mpreg_core.sockets import running_asyncio_loop


class OwnLoop:
    """The event loop in which this is made. Outside of one, it stands for any."""

    def __init__(self) -> None:
        self._running: Callable[[], object] = lambda: None
        self._hand_over = "asyncio.run_coroutine_threadsafe"
        if running_asyncio_loop() is not None:
            self._running = asyncio.get_running_loop
        elif (trio := sys.modules.get("trio")) and trio.lowlevel.in_trio_run():
            self._running, self._hand_over = trio.lowlevel.current_trio_token, "trio.from_thread.run"
        self._loop = self._running()

    @property
    def is_current(self) -> bool:
        """True if the caller runs in this event loop."""
        try:
            return self._running() is self._loop
        except RuntimeError:  # no loop of that library runs here
            return False

    def check(self) -> None:
        """Raise `InvalidInputError` in another event loop."""
        if not self.is_current:
            raise InvalidInputError(
                "expected a call in the event loop that opened this client or node, got one from another event loop:"
                f" open a client in each loop, use `mpreg.sync.Client`, or pass the call to `{self._hand_over}`"
            )
