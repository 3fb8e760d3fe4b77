"""A stream is a call with parts in one direction. Each item is a payload, and there is no limit of size or time."""

from mpreg_client.wire.payload import encode_payload
from mpreg_core.api.messages import Payload, Response
from mpreg_core.errors import HandlerError, InvalidInputError, PayloadTooLargeError
from mpreg_core.limits import STREAM_ITEM_BYTES_MAX

STREAM = "mpreg-stream"
"""This header marks the request that opens a stream."""

WINDOW_BYTES = 256 * 1024
"""The credit by which a handler may be ahead of its reader: 512 small items."""


def encode_item(item: Payload) -> bytes:
    """Return what a handler has yielded as an item. Raises `HandlerError` and `PayloadTooLargeError`."""
    if isinstance(item, Response):
        raise HandlerError(
            "expected an item of a stream, got a `Response`: items have no headers, so yield its payload"
        )
    try:
        encoded = encode_payload(item)
    except InvalidInputError as error:
        raise HandlerError(f"the handler's item: {error.message}") from None
    if len(encoded) > STREAM_ITEM_BYTES_MAX:
        message = f"expected an item of at most {STREAM_ITEM_BYTES_MAX} bytes, got {len(encoded)}; yield it in parts"
        raise PayloadTooLargeError(message)
    return encoded
