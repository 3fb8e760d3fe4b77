"""Wire messages of `phi`. They are positional; fields may only be appended, with defaults."""

from typing import Annotated

from msgspec import Meta, Struct

from mpreg_core import NodeId

Id = Annotated[NodeId, Meta(max_length=63)]
Seq = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Incarnation = Annotated[int, Meta(ge=0, le=2**63 - 1)]
Accused = Annotated[int, Meta(ge=-1, le=2**63 - 1)]

NOT_ACCUSED = -1


class Heartbeat(Struct, frozen=True, array_like=True, tag=1):
    """Requests an ack. `accused` is the incarnation that the receiver must refute, or -1."""

    seq: Seq
    stream: bool = False
    accused: Accused = NOT_ACCUSED


class HeartbeatAck(Struct, frozen=True, array_like=True, tag=2):
    """The sender is alive at `incarnation`. `seq` 0 is an unsolicited refutation. The rest is as in `Heartbeat`."""

    seq: Seq
    incarnation: Incarnation
    stream: bool = False
    accused: Accused = NOT_ACCUSED


class Suspect(Struct, frozen=True, array_like=True, tag=3):
    """Sent by one watcher of `peer` to the others when its phi exceeds the threshold."""

    peer: Id
    incarnation: Incarnation


PhiMessage = Heartbeat | HeartbeatAck | Suspect
