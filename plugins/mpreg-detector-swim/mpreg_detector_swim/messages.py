"""Wire messages of `swim`. They are positional; fields may only be appended, with defaults."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from mpreg_core import NodeId

ALIVE: Literal[0] = 0
SUSPECT: Literal[1] = 1
FAILED: Literal[2] = 2
Status = Literal[0, 1, 2]

UPDATES_MAX = 16
"""Updates on one message."""

Id = Annotated[NodeId, Meta(max_length=63)]
Seq = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Incarnation = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class Update(Struct, frozen=True, array_like=True):
    """A gossiped membership update: `by` reports that `peer` has `status` at `incarnation`."""

    peer: Id
    status: Status
    incarnation: Incarnation
    by: Id


Updates = Annotated[tuple[Update, ...], Meta(max_length=UPDATES_MAX)]


class Ping(Struct, frozen=True, array_like=True, tag=1):
    """Probes `target`, whose `incarnation` the sender knows. With `stream`, the ack is sent by stream too."""

    seq: Seq
    target: Id
    incarnation: Incarnation
    stream: bool = False
    updates: Updates = ()


class Ack(Struct, frozen=True, array_like=True, tag=2):
    """The pinged member is alive at `incarnation`. Sent by that member, or relayed by a helper."""

    seq: Seq
    incarnation: Incarnation
    stream: bool = False
    updates: Updates = ()


class PingRequest(Struct, frozen=True, array_like=True, tag=3):
    """SWIM's ping-req, an indirect probe: the receiver pings `target` and relays its ack under `seq`."""

    seq: Seq
    target: Id
    incarnation: Incarnation
    updates: Updates = ()


class Nack(Struct, frozen=True, array_like=True, tag=4):
    """A helper got no ack in time. It shows the requester that its own network works (Lifeguard)."""

    seq: Seq


class NotMe(Struct, frozen=True, array_like=True, tag=5):
    """The target of ping `seq` is gone: another node has its address now."""

    seq: Seq


class News(Struct, frozen=True, array_like=True, tag=6):
    """Updates sent without waiting for a probe. A suspicion by the sender also asks the receiver to confirm it."""

    updates: Updates


SwimMessage = Ping | Ack | PingRequest | Nack | NotMe | News
