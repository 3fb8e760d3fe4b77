"""The effects of a machine: send a message, persist a record, emit an event, or query an external system.

Effects are a list or a tuple, never a generator. The node carries them out in order.
"""

from collections.abc import Sequence

from msgspec import Struct

from mpreg_core.contracts.events import Event
from mpreg_core.ids import Lane, NodeId


class Send(Struct, frozen=True, tag="send"):
    """Send one message to one or more members. It is encoded once.

    `message` is an instance of a class in the spec's `messages`. On the lane `datagram` it may be lost, arrive twice or
    be overtaken. If it is longer than `limits.DATAGRAM_BYTES_MAX`, it goes by stream instead. On the lane `stream`, the
    messages to one peer keep their order as long as the connection lives. A member that is unknown or has left is
    skipped and counted.
    """

    to: tuple[NodeId, ...]
    message: Struct
    lane: Lane = "datagram"


class Persist(Struct, frozen=True, tag="persist"):
    """Append a record to this machine's journal. The effects after it in the list wait until it is on the disk.

    Then the node calls `on_persisted(token)`. Several records may be in flight: they are written in order, and may
    share a sync. A record with `checkpoint` replaces all earlier records of this machine. If the disk fails, neither
    the later effects nor the call happen. Only for consensus engines.
    """

    token: int
    record: bytes
    checkpoint: bool = False


class Emit(Struct, frozen=True, tag="emit"):
    """Emit an event to the other machines of the pool and to observers."""

    event: Event


class Ask(Struct, frozen=True, tag="ask"):
    """Ask this engine's companion. The answer comes by `on_answer`, late, twice or never.

    So ask only what may be done twice, and ask again if there is no answer. Only for consensus engines whose spec has a
    `companion`.
    """

    question: Struct


Effect = Send | Persist | Emit | Ask
Effects = Sequence[Effect]

NOTHING: Effects = ()
