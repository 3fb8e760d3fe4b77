"""The details of an instance's error. They travel as the error's payload."""

from typing import Annotated

from msgspec import Meta, Struct, msgpack

from mpreg_core.frames.codec import DECODE_ERRORS

RETRY_AFTER_MS_MAX = 86_400_000


class ErrorDetails(Struct, frozen=True, omit_defaults=True):
    """What an instance says about its error, besides a code and a message.

    - `retry_after_ms`: when the request is worth another try. 0 if that is not known.
    - `was_retried`: the handler failed after a request of its own did. Retries belong to that layer.
    - `status`, `body`: the HTTP response of an application. The body is encoded like a payload.
    - `classes`: the class of a `ServiceError` and its bases, each as its module and its name. `body` has its fields.
    """

    retry_after_ms: Annotated[int, Meta(ge=0, le=RETRY_AFTER_MS_MAX)] = 0
    was_retried: bool = False
    status: int = 0
    body: bytes = b""
    classes: tuple[tuple[str, str], ...] = ()

    def encode(self) -> bytes:
        """Return the payload of the error."""
        return msgpack.encode(self) if self != NO_DETAILS else b""


NO_DETAILS = ErrorDetails()
_decoder = msgpack.Decoder(ErrorDetails)


def details_of(payload: bytes) -> ErrorDetails:
    """Return the details in the payload of an error. If they are malformed, the error stands without them."""
    try:
        return _decoder.decode(payload) if payload else NO_DETAILS
    except DECODE_ERRORS:
        return NO_DETAILS
