"""How a stub has put its arguments into a payload. It says so in whitespace after the JSON, which only a method reads.

The JSON alone does not tell one `dict` from several arguments. It cannot change, because programs in other languages
read it. `docs/decisions/0026-arguments.md` has the format.
"""

import re
from binascii import crc_hqx
from collections.abc import Iterable
from contextvars import ContextVar, Token
from typing import NamedTuple

from mpreg_core.errors import ForbiddenError, NoRouteError

_START = b"\r\t\r\r"
_FORM = re.compile(rb"([ \t]{16}|)\r([ \t]*)")
_BITS = b" \t"


class CallForm(NamedTuple):
    """The `parameter` is the `checksum` of its name if the payload is its value, and empty for an object of arguments.

    `chosen` has a bit for each argument in its order, which is set unless the argument has the caller's default.
    """

    parameter: bytes
    chosen: bytes

    def encode(self) -> bytes:
        """Return the whitespace."""
        return b"%b%b\r%b" % (_START, *self)

    def is_chosen(self, index: int) -> bool:
        """False if an argument is known to have the caller's default."""
        return self.chosen[index : index + 1] != _BITS[:1]


def bits(values: Iterable[int]) -> bytes:
    """Return a space for each 0, and a tab for each 1."""
    return bytes([_BITS[it] for it in values])


def checksum(name: str) -> bytes:
    """Return the CRC-16/XMODEM of a name as `bits`."""
    return bits(map(int, f"{crc_hqx(name.encode(), 0):016b}"))


def split_form(text: bytes) -> tuple[bytes, CallForm | None]:
    """Return JSON without its form, and the form if it has one."""
    before, start, after = text.rpartition(_START)
    found = start and _FORM.fullmatch(after)
    return (before, CallForm(*found.groups())) if found else (text, None)


class StubCall:
    """A context in which the request with this `payload` gets its `form`, and a missing service the `hint`.

    So middleware, and a subclass that overrides `request`, see the plain payload.
    """

    __slots__ = ("_token", "form", "hint", "payload")

    def __init__(self, payload: object, form: bytes, hint: str) -> None:
        self.payload, self.form, self.hint = payload, form, hint
        self._token: Token[StubCall | None]

    def __enter__(self) -> None:
        self._token = stub_call.set(self)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if kind is not GeneratorExit:  # the garbage collector runs in another context
            stub_call.reset(self._token)
        if isinstance(error, NoRouteError | ForbiddenError) and error.definite:
            error.message += self.hint


stub_call: ContextVar[StubCall | None] = ContextVar("stub_call", default=None)
