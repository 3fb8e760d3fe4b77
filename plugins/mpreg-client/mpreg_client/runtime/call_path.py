"""The path of a call: one request in flight, along which parts travel. Clients and nodes connect it to their hub."""

import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

from msgspec import Struct

from mpreg_client.flow_control.call_windows import CallWindows
from mpreg_client.wire.parts import INTERRUPTED
from mpreg_client.wire.reasons import Reason, reason_of
from mpreg_core.api.messages import Payload
from mpreg_core.errors import MpregError


class Opening(Struct, frozen=True):
    """A request, which may open or resume a call. `credit` is as in `RequestEnvelope`, all else as in `request`."""

    service: str
    payload: Payload
    timeout_s: float
    credit: int
    target: str | None = None
    idempotent: bool = False
    tags: Mapping[str, str] | None = None
    key: str | None = None
    headers: Mapping[str, str] | None = None
    trace: str = ""
    priority: int | None = None
    wait_for_ready: bool = False
    hedge_s: float | None = None
    is_inherited: bool = False
    """As in `ClientRequest`."""


class SendBuffer(Protocol):
    """The connection of a client, as a path uses it."""

    @property
    def has_room_for_parts(self) -> bool: ...

    def wait_for_room(self) -> Awaitable[None]: ...


def is_interruption(error: MpregError) -> bool:
    """Return True if an error has ended only the path of an open call."""
    return error.code == INTERRUPTED.code or reason_of(error.message) in (Reason.HUB_LOST, Reason.REPLY_DROPPED)


def _ignore(*arguments: object) -> None:
    pass


class CallPath:
    """The carrier sets `send`, which takes a payload and `has_items`, and calls `receive`. The user sets `on_part`.

    `accepted_ns` and `first_item_ns` are the monotonic times of the first part and item that came, or 0.
    """

    def __init__(self) -> None:
        self.on_part: Callable[[bytes], None] = _ignore
        self.detach()

    def detach(self) -> None:
        """Forget the request, before the carrier sends another attempt."""
        self.send: Callable[[bytes, bool], None] = _ignore
        self.buffer: SendBuffer | None = None
        self.windows: CallWindows | None = None  # of the carrier's connection
        self.on_accepted: Callable[[int], None] = _ignore
        self.accepted_ns = self.first_item_ns = 0

    def may_move(self, error: MpregError) -> bool:
        """Return True if the retry rule applies after an error: no item has come, and there is nothing to resume."""
        return not (self.first_item_ns or (self.accepted_ns and is_interruption(error)))

    def receive(self, payload: bytes, has_items: bool) -> None:
        """Handle a part."""
        if not self.accepted_ns:
            self.accepted_ns = time.monotonic_ns()
            self.on_accepted(self.accepted_ns)
        if has_items and not self.first_item_ns:
            self.first_item_ns = time.monotonic_ns()
        self.on_part(payload)


class ServedPath(CallPath):
    """The instance's end of a path, with the caller's first `credit`.

    Once it `is_open`, the request has no deadline. It `is_cancelled` if the hub has said that the caller is gone.
    Only a client has an `instance` name. `next_hub` is set once that has moved on to another connection.
    """

    def __init__(self, credit: int, send: Callable[[bytes, bool], None], instance: str = "") -> None:
        super().__init__()
        self.credit, self.send, self.instance = credit, send, instance
        self.is_open = self.is_cancelled = False
        self.next_hub = ""
