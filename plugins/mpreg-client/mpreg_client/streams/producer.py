"""The form in which a server runs a handler with `yield`, async or not."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from mpreg_core.api.messages import Payload, Request

type Emit = Callable[[Payload], Awaitable[bool]]


class Producer(NamedTuple):
    """A handler with `yield`. `run` passes each item to `Emit`, until that returns False."""

    run: Callable[[Request, Emit], Awaitable[None]]
