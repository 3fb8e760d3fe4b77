"""Batching: consecutive messages of one step to the same members become one `Batch`."""

from typing import cast

import msgspec

from mpreg_consensus_quorum.messages import (
    BATCH_MAX,
    BATCHED_BYTES_MAX,
    Accept,
    Batch,
    Batched,
    Commit,
    Inventory,
    Packed,
    Prepare,
    Promise,
    QuorumMessage,
    Vote,
)
from mpreg_core import NodeId, Send
from mpreg_core.toolbox import compress, decompress

_decode_packed = msgspec.msgpack.Decoder(Batch | Inventory).decode


def batched(sends: list[Send]) -> list[Send]:
    """Return the same messages in the same order, in fewer frames."""
    if len(sends) < 2:
        return sends
    runs: list[tuple[Send, list[Batched]]] = []
    to: tuple[NodeId, ...] = ()
    run: list[Batched] = []
    for send in sends:
        message = _if_small(send.message)
        if message is not None and send.to == to and 0 < len(run) < BATCH_MAX:
            run.append(message)
        else:
            to, run = send.to, [message] if message is not None else []
            runs.append((send, run))
    return [Send(first.to, Batch(tuple(run)), "stream") if len(run) > 1 else first for first, run in runs]


def packed(to: NodeId, commits: list[Commit]) -> list[QuorumMessage]:
    """Return the messages that carry commits to a member that lacks them. Batches are compressed."""
    sends = batched([Send((to,), commit, "stream") for commit in commits])
    messages = [cast("QuorumMessage", send.message) for send in sends]
    return [compressed(it) if isinstance(it, Batch) else it for it in messages]


def compressed(message: Batch | Inventory) -> QuorumMessage:
    """Return a message as `Packed`, if that saves enough."""
    return Packed(data) if (data := compress(message)) else message


def unpacked(message: Packed) -> Batch | Inventory | None:
    """Undo `compressed`. None if the message is invalid."""
    return decompress(message.data, _decode_packed)


def _if_small(message: object) -> Batched | None:
    if type(message) is Vote or type(message) is Prepare:
        return message
    if type(message) is Accept:
        value = message.proposal.value
    elif type(message) is Commit:
        value = message.decision.proposal.value
    elif type(message) is Promise:
        value = message.accepted.proposal.value if message.accepted else b""
    else:
        return None
    return message if len(value) <= BATCHED_BYTES_MAX else None
