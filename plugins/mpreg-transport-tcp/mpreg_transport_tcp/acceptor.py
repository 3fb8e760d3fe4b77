"""The accept loop of a listening socket."""

import socket
from collections import defaultdict
from collections.abc import Callable

import anyio

from mpreg_core.sockets import Readiness, SockAddr, not_inherited

ACCEPTS_PER_TURN_MAX = 8  # then open connections get a turn
RETRY_S = 0.1  # after an accept that failed, mostly for want of file descriptors


class Acceptor:
    """Accepts connections, and passes each non-blocking socket and its remote address to `enter`."""

    def __init__(
        self, listener: socket.socket, enter: Callable[[socket.socket, SockAddr], None], counts: defaultdict[str, int]
    ) -> None:
        self._listener = listener
        self._enter = enter
        self._counts = counts
        self._readiness = Readiness(listener, self._accept)
        self._stopped = False

    async def run(self) -> None:
        """Until stopped."""
        while True:
            await self._readiness.run()
            if self._stopped:
                return
            await anyio.sleep(RETRY_S)
            self._readiness = Readiness(self._listener, self._accept)

    def stop(self) -> None:
        """Accept no more and close the socket. Idempotent."""
        if not self._stopped:
            self._stopped = True
            self._readiness.stop()
            self._listener.close()

    def _accept(self) -> bool:
        """Accept a bounded batch. True if that failed and the loop should pause."""
        try:
            for _ in range(ACCEPTS_PER_TURN_MAX):
                accepted, address = self._listener.accept()
                not_inherited(accepted).setblocking(False)
                self._enter(accepted, address)
        except BlockingIOError:
            return False
        except OSError:
            self._counts["accepts_failed"] += 1
            return True
        return False
