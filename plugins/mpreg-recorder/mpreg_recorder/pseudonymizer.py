"""Replaces real values by pseudonyms of the same size. Equal values get equal pseudonyms.

Messages of nodes are MessagePack, often with more MessagePack inside. Payloads of programs lie in there as bytes: JSON
text, or a marker and raw bytes. So no list of message types is needed. Names, times and message numbers stay as they
are, and so does all that a node publishes about itself and its pools, except the errors of programs that it quotes,
and the credentials of applications.
"""

import io
import re
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from hashlib import shake_128
from math import isfinite
from pickletools import genops
from typing import Any

from msgspec import MsgspecError, Struct, json, msgpack, structs

from mpreg_client.wire import opaque
from mpreg_client.wire.services import PutCall
from mpreg_core import DECODE_ERRORS, HealthCheck
from mpreg_core.api.credentials import HIDDEN, replace_credentials
from mpreg_node.config.redact import redact, secrets_in
from mpreg_node.kernel.item_store import make_item
from mpreg_recorder.serialization import Freezer, thaw

OWN = re.compile(r"(s/\w/)?[^/]*/mpreg\.")
"""The path of a key that the nodes themselves write, and also the item that has the key. They read its value."""

OF_NODES = frozenset("chimn")
"""The topics of items that nodes publish about themselves, their hubs, services and subscriptions."""

CHANGES = ("add", "remove")
"""In a value for a counter or a set, these fields say what to do."""

LETTERS = bytes(b"abcdefghijklmnopqrstuvwxyz"[each % 26] for each in range(256))
DIGITS = bytes(b"123456789"[each % 9] for each in range(256))
MARK, ASCII = 0, 0x80
TRIES = 50

NEVER_USED = b"\xc1"
"""Neither MessagePack nor UTF-8 begins with this byte."""

ZEROS = re.compile(r"-?0\.0*(?=[1-9])")
"""The leading zeros of a small number are kept. Other digits there could exceed the precision of a float."""

HASH = 1 << 48
"""A number this large beside the items of a gossip message is treated as a hash of values."""

VALUES = ("value", "conflicts", "version")
"""The fields of objects that have values of programs, or a hash over such a value."""

HEADS = {
    "SHORT_BINBYTES": 2, "BINBYTES": 5, "BINBYTES8": 9, "SHORT_BINUNICODE": 2, "BINUNICODE": 5, "BINUNICODE8": 9,
}  # fmt: skip
"""Pickle opcode -> length of the header before its bytes or text."""

ERROR = "message"
"""The field of a reply that has the text of an error. It may be a program's own."""

ERRORS = (ERROR, "in_doubt", "no_route", "why")
"""The fields of structs that have such a text."""

QUOTED = re.compile(r"\b((?:errors|rejections|although it is idle): )(.+?)(\)?)\Z", re.DOTALL)
"""An error in the reason of a circuit breaker. Findings, events and the catalog repeat it, some in parentheses."""

ADDRESS = re.compile(r"\Acommand:.+|://\S+", re.DOTALL)
"""The part of a text that may have the credentials of an endpoint or a check."""

WORDS = {(2, 1): 3, (2, 4): 4, (2, 9): 6, (1, 2): 6}
"""Channel and tag of a message -> position of a client's token, or of the text of a program's error."""


class Pseudonymizer:
    """Keyed pseudonyms. `numbers` maps hashes over real values to those over their pseudonyms.

    `secrets` are texts and keys that may be anywhere. `kept` are bytes that look like a value, and are none.
    """

    def __init__(self, secret: bytes) -> None:
        self._secret = secret
        self.numbers: dict[int, int] = {}
        self.secrets: set[str | bytes] = set()
        self.kept: set[bytes] = set()

    def noise(self, data: bytes, size: int | None = None) -> bytes:
        """Return a keyed hash of the data, by default of the same length."""
        return shake_128(self._secret + data).digest(len(data) if size is None else size)

    def word(self, text: str, size: int | None = None) -> str:
        """Return a pseudonym of letters, by default as long as the text in bytes."""
        data = text.encode(errors="surrogatepass")
        return self.noise(data, size).translate(LETTERS).decode()

    def quoted(self, text: str) -> str:
        """Pseudonymize the error and the credentials that a node's own text quotes, if any."""
        return QUOTED.sub(lambda found: found[1] + self.word(found[2]) + found[3], self.addresses(text))

    def addresses(self, text: str) -> str:
        """Pseudonymize the credentials of the addresses in a text."""
        return ADDRESS.sub(lambda it: replace_credentials(it[0], self._credential), text)

    def _credential(self, text: str) -> str:
        return text if text == HIDDEN else self.word(text)

    def check_request(self, fields: dict[str, Any]) -> dict[str, Any]:
        """Return pseudonyms for the headers and the body, if these are the fields of a `HealthCheck`."""
        hidden: dict[str, Any] = {}
        if "id" in fields and "address" in fields:
            if headers := fields.get("headers"):
                hidden["headers"] = tuple((name, self.word(value)) for name, value in headers)
            if body := fields.get("body"):
                hidden["body"] = self.word(body)
        return hidden

    def _published(self, value: Any) -> Any:
        """Pseudonymize only the credentials in what a node publishes. Its bytes may be MessagePack again."""
        if type(value) is bytes:
            with suppress(*DECODE_ERRORS, UnicodeError, TypeError):
                if b":" in value and (hidden := self._published(found := msgpack.decode(value))) != found:
                    return msgpack.encode(hidden)
        if type(value) is list:
            return [*map(self._published, value)]
        if type(value) is dict:
            return {name: self._published(each) for name, each in value.items()} | self.check_request(value)
        return self.addresses(value) if type(value) is str else value

    def value(self, value: Any) -> Any:
        """Pseudonymize a JSON value. True, false and null stay, and so do numbers that JSON lacks."""
        if type(value) is str:
            return self.word(value, len(json.encode(value)) - 2)
        if isinstance(value, list | tuple):
            return [self.value(each) for each in value]
        if isinstance(value, dict):
            return {name if name in CHANGES else self.value(name): self.value(each) for name, each in value.items()}
        if type(value) is int or (type(value) is float and isfinite(value)):
            return self._number(value)
        return value

    def _number(self, value: float) -> float:
        text = json.encode(value).decode()
        head = zeros[0] if (zeros := ZEROS.match(text)) else ""
        rest = text.removeprefix(head).partition("e")[0]
        for attempt in range(TRIES):
            digits = iter(self.noise(b"%d %b" % (attempt, text.encode()), len(text)).translate(DIGITS).decode())
            found = type(value)(head + "".join(next(digits) if each.isdigit() else each for each in rest))
            if (type(found) is int or isfinite(found)) and len(json.encode(found)) == len(text):
                return found
        return type(value)(0)

    def text(self, data: bytes) -> bytes:
        """Pseudonymize JSON text. Other text becomes letters, which are no JSON either."""
        try:
            found = json.encode(self.value(json.decode(data)), order="deterministic")
        except MsgspecError, UnicodeError:
            return self.noise(data).translate(LETTERS)
        except RecursionError:
            found = b""
        if len(found) == len(data):
            return found
        return b'"%b"' % self.noise(data, len(data) - 2).translate(LETTERS) if len(data) > 1 else b"0"

    def content(self, data: bytes, *, own: bool = False) -> bytes:
        """Pseudonymize bytes of any kind. `own`: they are the value of a key that nodes write."""
        if not data or data in self.kept:
            return data
        if data in self.secrets:
            return self.noise(data)
        head = opaque.HEAD_BYTES + (data[0] == MARK)
        if data.startswith(opaque.MARK, data[0] == MARK) and opaque.is_read_by_nodes(data[head : head + 2]):
            return data[:head] + self._decoded(self._packed, data[head:], own=False)
        if data[0] == MARK:
            return data[:1] + self.noise(data[1:])
        if data.startswith(opaque.MARK):
            return data[: opaque.HEAD_BYTES].ljust(len(data), b"\0")
        return self._decoded(self._packed if data[0] >= ASCII else self._json, data, own=own)

    def _decoded(self, pseudonymize: Callable[[bytes, bool], bytes], data: bytes, *, own: bool) -> bytes:
        try:
            return pseudonymize(data, own)
        except (*DECODE_ERRORS, UnicodeError, TypeError):  # they may have a secret, and a node must still refuse them
            return (NEVER_USED + self.noise(data))[: len(data)]

    def put(self, payload: bytes) -> bytes:
        """Pseudonymize a client's put. A node executes it in the step that reads it, so it stays a `PutCall`."""
        try:
            call = json.decode(payload, type=PutCall)
            call.if_version = call.if_version and self.word(call.if_version)
            call.value = redact(call.value) if is_own(f"/{call.key}") else self.value(call.value)
            return json.encode(call)
        except (*DECODE_ERRORS, UnicodeError):
            return self.content(payload)

    def _json(self, data: bytes, own: bool) -> bytes:
        return json.encode(redact(json.decode(data)), order="deterministic") if own else self.text(data)

    def _packed(self, data: bytes, own: bool) -> bytes:
        found = msgpack.decode(data)
        hidden = msgpack.encode(self.message(found, own=own))
        return data if hidden == msgpack.encode(found) else hidden

    def message(self, value: Any, *, own: bool = False) -> Any:
        """Pseudonymize a decoded MessagePack value."""
        if type(value) is bytes:
            return self.content(value, own=own)
        if type(value) is str:
            return self.quoted(value)
        match value:
            case [int(), int(channel), str(), [int(tag), *_] as body, *rest] if (channel, tag) in WORDS:  # a frame
                return [*value[:3], self.body(channel, body), *self.message(rest)]
        if isinstance(value, list | tuple):
            if is_item(value):
                return self.item(value)
            own = own or any(map(is_own, value))
            return type(value)(self.message(each, own=own) for each in value)
        if type(value) is dict:
            if type(value.get(ERROR)) is str:
                value = value | {ERROR: self.word(value[ERROR])}
            value = value | self.check_request(value)
            is_set = "" in value  # it stands beside the elements
            return {self._name(name, is_set): self.message(each, own=own) for name, each in value.items()}
        return value

    def body(self, channel: int, body: Any) -> Any:
        """Pseudonymize the decoded body of a frame."""
        place = WORDS.get((channel, body[0])) if isinstance(body, list) and body else None
        if place is not None and place < len(body) and type(body[place]) is str:
            body = [*body[:place], self.word(body[place]), *body[place + 1 :]]
        return self.message(body)

    def _name(self, name: Any, is_set: bool) -> Any:
        """The elements of a set are names in a mapping, and so are the paths of the fields of a map."""
        if type(name) is str and name.startswith("/"):
            return "/".join(self.word(each) if each else "" for each in name.split("/"))
        return self.text(name.encode()).decode() if is_set and name else name

    def item(self, item: Sequence[Any]) -> list[Any]:
        """Pseudonymize a gossip item, and recompute its stamp, which is a hash over the payload."""
        key, stamp, payload, *rest = item
        is_of_node = key.partition("/")[0] in OF_NODES
        payload = self._published(payload) if is_of_node else self.content(payload, own=is_own(key))
        if is_of_node and payload == item[2]:
            self.numbers[stamp] = stamp
            return [*item]
        self.numbers[stamp] = make_item(key, payload, "", 0, 0).stamp
        return [key, self.numbers[stamp], payload, *rest]

    def hashes(self, value: Any) -> Any:
        """Replace the hashes beside the items of a gossip message, after `message` has processed it."""
        if isinstance(value, list | tuple):
            return value if is_item(value) else type(value)(self.hashes(each) for each in value)
        if type(value) is dict:
            return {name: self.hashes(each) for name, each in value.items()}
        return self.hash(value) if type(value) is int and value >= HASH else value

    def hash(self, value: int) -> int:
        """Return the replacement of a hash: the known one, else a keyed hash of it."""
        return self.numbers.setdefault(value, int.from_bytes(self.noise(b"%d" % value, 8)) >> 1)

    def pair(self, real: Any, other: Any) -> None:
        """Learn the hashes that correspond in two messages: one of the real node, one of the redacted node."""
        if isinstance(real, list | tuple) and len(real) == len(other):
            for one, two in zip(real, other, strict=True):
                self.pair(one, two)
        elif type(real) is int is type(other) and real >= HASH:
            self.numbers[real] = other

    def frozen(self, data: bytes) -> bytes:
        """Pseudonymize the result of `freeze`."""
        buffer = io.BytesIO()
        _Freezer(buffer, self).dump(thaw(data))
        return self._pickled(buffer.getvalue())

    def _pickled(self, data: bytes) -> bytes:
        """Pseudonymize the bytes and error texts in a pickle."""
        parts: list[bytes] = []
        copied = 0
        for at, end, found in self._replacements(data):
            parts += data[copied:at], found
            copied = end
        return b"".join((*parts, data[copied:]))

    def _replacements(self, data: bytes) -> Iterator[tuple[int, int, bytes]]:
        """Yield start, end and replacement for parts of a pickle. A repeated text is a reference into its memo."""
        known: list[Any] = []
        latest: Any = None
        names = deque(("", ""), maxlen=4)  # the latest texts, but for those that name a class
        argument: Any
        for opcode, argument, at in genops(data):
            assert at is not None
            name = opcode.name
            if name == "MEMOIZE":
                known.append(latest)
                continue
            before, latest = latest, known[argument] if name in ("BINGET", "LONG_BINGET") else argument
            if name == "FRAME":  # it says how many bytes follow, and may be missing
                yield at, at + 9, b""
            elif name == "STACK_GLOBAL":
                names.pop(), names.pop()
            elif name == "LONG1" and argument in self.numbers:
                yield at, at + 2 + data[at + 1], b"\x8a\x09" + self.numbers[argument].to_bytes(9, "little")
            elif type(latest) is str:
                names.append(latest)
            if name not in HEADS:
                continue
            begin = at + HEADS[name]
            if type(argument) is bytes:
                found = self.content(argument, own=is_own(names[-1]))
                yield at, begin + len(argument), b"B" + len(found).to_bytes(4, "little") + found
                continue
            text = self.word(argument) if before == ERROR or argument in self.secrets else self.quoted(argument)
            if text != argument:
                found = text.encode(errors="surrogatepass")
                yield begin, begin + len(found), found


class _Freezer(Freezer):
    """Pickler that pseudonymizes objects which hold decoded values of programs."""

    def __init__(self, file: Any, pseudonymizer: Pseudonymizer) -> None:
        super().__init__(file)
        self._pseudonymizer = pseudonymizer

    def reducer_override(self, value: Any) -> Any:
        """Reduce an object with pseudonyms in its `VALUES` and `ERRORS` fields, and no secrets in its options."""
        kind = type(value)
        if isinstance(options := getattr(value, "options", None), Struct):
            self._pseudonymizer.secrets.update(secrets_in(options))
        names: Sequence[str] = ()
        if isinstance(value, Struct):
            names = value.__struct_fields__
        elif isinstance(value, tuple):
            names = getattr(kind, "_fields", ())
        changed = {
            name: self._pseudonymizer.value(getattr(value, name))
            for name in VALUES
            if name in names and "value" in names
        }
        if isinstance(value, Struct):
            texts = {name: getattr(value, name) for name in ERRORS if name in names}
            changed |= {name: self._pseudonymizer.word(text) for name, text in texts.items() if type(text) is str}
        if isinstance(value, HealthCheck):
            changed |= self._pseudonymizer.check_request(structs.asdict(value))
        if "options" in names and type(value.options) is dict:
            changed["options"] = redact(value.options)
        if not changed or is_own(f"/{getattr(value, 'key', '')}"):
            return super().reducer_override(value)
        return (structs.replace if isinstance(value, Struct) else kind._replace)(value, **changed).__reduce_ex__(5)


def is_own(name: object) -> bool:
    """True for the name of a key that nodes write."""
    return type(name) is str and OWN.match(name) is not None


def is_item(value: Sequence[Any]) -> bool:
    """True for an item of a pool's gossip."""
    return len(value) >= 7 and [*map(type, value[:5])] == [str, int, bytes, str, int] and "/" in value[0]
