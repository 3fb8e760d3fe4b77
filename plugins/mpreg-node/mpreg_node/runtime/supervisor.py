"""Supervisor of the services beside a node: restarts each on its own, with exponential backoff."""

import logging
from collections.abc import Awaitable, Callable, Mapping

import anyio
from anyio.abc import TaskStatus

from mpreg_client.runtime.handler_call import stops_task
from mpreg_core.backoff import Backoff
from mpreg_core.errors import MpregError, in_words, place_of
from mpreg_core.names import Endpoint

logger = logging.getLogger("mpreg.services")

RESTART_S = Backoff(0.5, 30.0)

Run = Callable[[TaskStatus[Mapping[str, Endpoint]]], Awaitable[None]]
"""A service's own coroutine, which reports its endpoints once it serves."""


class _Started:
    """Passes on the first `started` of a service. Those of its restarts only go to `on_state`."""

    def __init__(self, status: TaskStatus[Mapping[str, Endpoint]], on_state: Callable[[str], None]) -> None:
        self._status = status
        self._on_state = on_state
        self.done = False

    def started(self, value: Mapping[str, Endpoint] | None = None) -> None:
        """From the service."""
        self._on_state("")
        if not self.done:
            self.done = True
            self._status.started(value or {})


async def supervise(
    name: str,
    run: Run,
    must_start: bool = True,
    on_state: Callable[[str], None] = lambda failure: None,
    *,
    task_status: TaskStatus[Mapping[str, Endpoint]],
) -> None:
    """Run a service until cancelled, and restart it with exponential backoff whenever it fails or ends.

    The backoff is reset after a run that outlasts its limit. If the service `must_start`, an exception before its
    first start propagates. `on_state` gets the reason whenever the service is down, and "" whenever it has started.
    """
    started = _Started(task_status, on_state)
    delay_s = RESTART_S.first
    while True:
        begun_s = anyio.current_time()
        try:
            await run(started)
        except BaseException as error:
            if (must_start and not started.done) or stops_task(error):
                raise
            text = str(error) if isinstance(error, MpregError) else f"{in_words(error)} ({place_of(error)})"
            level, what = logging.ERROR, f"failed: {text}"
        else:
            if not started.done:
                started.started()
            level, what, text = logging.WARNING, "ended", "it has ended"
        on_state(text)
        if anyio.current_time() - begun_s > RESTART_S.limit:
            delay_s = RESTART_S.first
        text = "service %s %s; it restarts in %.1f s"
        logger.log(level, text, name, what, delay_s, extra={"event": "ServiceRestarts"})
        await anyio.sleep(delay_s)
        delay_s = RESTART_S.after(delay_s)
