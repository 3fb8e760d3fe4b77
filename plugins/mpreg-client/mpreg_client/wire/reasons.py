"""Reasons of errors, where the code alone does not say enough. Only this module reads an error's message.

A reply has a code and a message, and no field for a reason. So the message is the reason's encoding, which all
releases share.
"""

from enum import Enum

from mpreg_core.errors import InvalidInputError, MpregError, NotFoundError


class Reason(Enum):
    """The cause of an error. Its value is its message on the wire, and must never change."""

    DRAINING = "the node is draining"
    INSTANCE_LOST = "the program that ran the handler ended or lost its connection"
    HUB_LOST = "the client's connection to its hub broke before the answer came"
    REPLY_DROPPED = "a send buffer on the return path was full, so the reply was dropped"


_BY_MESSAGE = {reason.value: reason for reason in Reason}


def reason_of(message: str) -> Reason | None:
    """Return the reason that an error's message encodes, if any."""
    return _BY_MESSAGE.get(message)


def lacks_field(error: MpregError, field: str) -> bool:
    """Return True if a node of an older release has refused a call because it does not know a field."""
    return isinstance(error, InvalidInputError) and f"unknown field `{field}`" in error.message


def lacks_service(error: MpregError, service: str) -> bool:
    """Return True if a node of an older release has refused a call because it lacks an internal service."""
    return isinstance(error, NotFoundError) and repr(service) in error.message
