"""Reasons of errors, where the code alone does not say enough.

A reply has a code and a message, and no field for a reason. So the message is the reason's encoding, which all
releases share. Only this module reads an error's message.
"""

from enum import Enum


class Reason(Enum):
    """The cause of an error. Its value is its message on the wire, and must never change."""

    DRAINING = "the node is draining"
    INSTANCE_LOST = "the program that ran the handler ended or lost its connection"
    HUB_LOST = "the client's connection to its hub broke before the answer came"
    REPLY_DROPPED = "a send buffer on the return path was full, so the reply was dropped"
    RETURNED = "the instance for this request is at the node that sent it"


_BY_MESSAGE = {reason.value: reason for reason in Reason}


def reason_of(message: str) -> Reason | None:
    """Return the reason that an error's message encodes, if any."""
    return _BY_MESSAGE.get(message)
