"""The fields of a JSON body that decide its route. All else is checked for its syntax, and makes no object."""

import msgspec
from msgspec import Raw, Struct

from mpreg_core import DECODE_ERRORS
from mpreg_route_openai.errors import invalid

ABSENT = Raw()


class Fields(Struct, gc=False):
    """A request of any kind. The parts of its prompt are left as JSON, because the server judges them."""

    model: str | None = None
    prompt_cache_key: Raw = ABSENT
    tools: Raw = ABSENT
    instructions: Raw = ABSENT
    messages: Raw = ABSENT
    input: Raw = ABSENT
    prompt: Raw = ABSENT

    @property
    def key(self) -> str | None:
        """The `prompt_cache_key`, if it is a text."""
        try:
            return (_decode_text(self.prompt_cache_key) or None) if self.prompt_cache_key else None
        except DECODE_ERRORS:
            return None


_decode, _decode_text = msgspec.json.Decoder(Fields).decode, msgspec.json.Decoder(str).decode


def fields_of(body: bytes) -> Fields:
    """Decode a body. Raises `ApiError`."""
    try:
        return _decode(body)
    except RecursionError:
        raise invalid("expected a JSON object as the body, got one that is nested too deeply") from None
    except DECODE_ERRORS as error:
        raise invalid(f"expected a JSON object as the body, with a text as its `model`: {error!s:.200}") from None
