"""The affinity of a request: hashes of its prompt, in the order in which chat templates give it to the model.

The text is taken from the decoded messages, so the spacing, escapes and order of keys in the JSON do not matter.
"""

from collections.abc import Iterator
from itertools import accumulate

import msgspec
from msgspec import Raw, Struct

from mpreg_core import DECODE_ERRORS, Affinity, affinity_of
from mpreg_route_openai.json_bodies import ABSENT, Fields

OBJECTS_MAX = 20_000
"""A prompt that may have more JSON objects is hashed as it is. Decoding them would delay other requests."""

TEXT_MAX = 4 * 1024 * 1024
"""A text counts up to this length, which is about a million tokens."""

EXCERPT_BYTES = 256
"""An image or a file counts by its two ends. Its bytes cost the model far less than those of a text."""


class Part(Struct, gc=False):
    """A part of a message's content."""

    text: str | None = None
    image_url: Raw = ABSENT
    input_audio: Raw = ABSENT
    file: Raw = ABSENT
    file_data: Raw = ABSENT


class Message(Struct, gc=False):
    """A message of a chat, or an item of the input of a response."""

    role: str = ""
    content: str | list[Part] | None = None
    tool_calls: Raw = ABSENT
    arguments: Raw = ABSENT
    output: Raw = ABSENT


_decode = msgspec.json.Decoder(str | list[Message] | None).decode


def affinity(model: str, fields: Fields, body: bytes) -> Affinity:
    """Return the affinity of a request. Each model has a cache of its own, so its name comes first."""
    may_decode = len(body) < 3 * OBJECTS_MAX or body.count(b"{") <= OBJECTS_MAX
    pieces = [
        piece
        for it in (fields.instructions, fields.messages or fields.input or fields.prompt)
        if it
        for piece in (_pieces(it) if may_decode else (it,))
    ]
    head = model.encode(), b"\0", fields.tools
    ends = list(accumulate(map(len, pieces), initial=sum(map(len, head))))
    return affinity_of(b"".join((*head, *pieces))[:TEXT_MAX], ends[1:])


def _pieces(prompt: Raw) -> list[bytes | Raw]:
    """Return the text of each message. Another form, such as a list of tokens, stays as it is."""
    try:
        found = _decode(prompt)
    except DECODE_ERRORS:
        return [prompt]
    return (
        [b"\0" + found[:TEXT_MAX].encode()] if isinstance(found, str) else [b"".join(_texts(it)) for it in found or ()]
    )


def _texts(message: Message) -> Iterator[bytes | Raw]:
    yield f"\0{message.role}\0".encode()
    for it in (Part(message.content),) if isinstance(message.content, str) else message.content or ():
        if it.text is not None:
            yield it.text[:TEXT_MAX].encode()
        else:
            media = memoryview(it.image_url or it.input_audio or it.file or it.file_data)
            yield b"%d%b%b" % (len(media), bytes(media[:EXCERPT_BYTES]), bytes(media[-EXCERPT_BYTES:]))
    yield from (it for it in (message.tool_calls, message.arguments, message.output) if len(it) > len(b"null"))
