"""Marks the calls that a client may also send to its other hubs. `connection/other_hubs.py` does that."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from mpreg_core.api.state import Scope


class Hedge(NamedTuple):
    """The scope of a call, and the time after which the client's other hubs get it."""

    scope: Scope
    after_s: float


hub_hedge: ContextVar[Hedge | None] = ContextVar("hub_hedge", default=None)


@contextmanager
def at_any_hub(scope: Scope, after_s: float) -> Iterator[None]:
    """Within this, a client hedges its calls. An embedded node has no other hubs."""
    token = hub_hedge.set(Hedge(scope, after_s))
    try:
        yield
    finally:
        hub_hedge.reset(token)
