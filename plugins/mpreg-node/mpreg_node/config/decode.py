"""Decodes plain data into msgspec Structs, and reports all errors instead of only the first.

`msgspec.convert` decodes each leaf value. This module walks the containers, so that each error has its own key path,
what was expected, what was given and the closest known name.

The type of a key decides how its value is read: `"8080"` is a number for a port, and `12` is a text for an id.
"""

import math
import re
import types
from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin

import msgspec
from msgspec import Meta, Struct

from mpreg_core.api.credentials import HIDDEN as HIDDEN
from mpreg_core.errors import did_you_mean
from mpreg_core.names import Tier, TierName, stored_tier
from mpreg_node.config.placeholders import why_no_secret
from mpreg_node.config.problems import Origins, Path, Problem, problem_at
from mpreg_node.config.quantities import advice, parse_quantity, plain_bound, unit_of

SECRET = {"secret": True}
"""`Meta(extra=SECRET)` on a field's type keeps its value out of all output."""

FAILED: Final = object()
"""Result of `Decoder.value` after it has reported an error."""

_SECRET_KEY = re.compile(
    r"(?:pass(?:word|wd|phrase)|secret|credential|private)(?!.*_file$)|(?:^|_)(?:tokens?|keys?|pass)$", re.IGNORECASE
)
_ANY_KEY = re.compile(r"(?!.*(?:secret|private|api|access|auth|sign|crypt|hmac|shared))(?:.*_)?keys?", re.IGNORECASE)
"""Such as `cache_key`: it is hidden to be safe, but it may well be a template."""

_ABOUT_A_SECRET = re.compile(
    r".*_(?:env|var|variable|name|id|arn|ref|path|dir|url|uri|command|cmd|header|field|template)", re.IGNORECASE
)
"""Such as `password_env`: it says where a secret is."""

_USER_IN_URL = re.compile(r"://[^/\s]*@")
_USER_ALONE = re.compile(r"^[^/\s@:]+:[^/\s@]+@(?=\S+$)")
_CREDENTIALS = re.compile(r"://(?:[^/@:]*:)?(?P<secret>[^/@]+)@")
_WORDS = {"yes": "true", "on": "true", "no": "false", "off": "false"}
_SIGNS = {"gt": ">", "ge": ">=", "lt": "<", "le": "<="}
# bool before int, of which it is a subclass.
_KINDS: dict[type, str] = {bool: "true or false", int: "an integer", float: "a number", str: "a text"}
_KINDS |= {list: "a list", tuple: "a list", dict: "a mapping"}
_SHOWN_MAX = 60


class Text(str):
    """A string from an environment variable or a flag, which may also be a list with commas."""

    __slots__ = ()


class Decoder:
    """Decodes values and collects the problems. `suffix` ends each message about a value."""

    def __init__(self, origins: Origins, suffix: str = "") -> None:
        self.origins = origins
        self.suffix = suffix
        self.problems: list[Problem] = []

    def problem(self, path: Path, message: str) -> object:
        """Report a problem; gives `FAILED`."""
        self.problems.append(problem_at(path, message, self.origins))
        return FAILED

    def mapping(self, data: object, path: Path) -> Mapping[str, object]:
        """A mapping; None is an empty one. If it is something else, that is a problem, and gives an empty one."""
        if isinstance(data, Mapping):
            return data
        if data is not None:
            self.problem(path, f"expected a mapping, got {kind_of(data)}")
        return {}

    def struct[StructT: Struct](self, kind: type[StructT], data: object, path: Path) -> StructT | None:
        """A Struct; None is an empty mapping. A field with a problem gets its default; if it has none, gives None."""
        given = self.mapping(data, path)
        types_of = field_types(kind)
        values: dict[str, object] = {}
        for key, item in given.items():
            if key not in types_of:
                self.problem((*path, key), unknown_key(key, list(types_of)))
                continue
            value = self.value(types_of[key], item, (*path, key), isinstance(item, str | list) and is_secret_key(key))
            if value is not FAILED:
                values[key] = value
        required = {field.encode_name for field in msgspec.structs.fields(kind) if field.required}
        for key in sorted(required - given.keys()):
            self.problem(path, f"expected the key {key!r}, got none")
        return self.build(kind, values, path) if values.keys() >= required else None

    def build[StructT: Struct](self, kind: type[StructT], values: Mapping[str, object], path: Path) -> StructT | None:
        """Build a Struct of individually valid values. Return None if its `__post_init__` refuses them."""
        names = {field.encode_name: field.name for field in msgspec.structs.fields(kind)}
        try:
            return kind(**{names[key]: value for key, value in values.items()})
        except (ValueError, TypeError) as error:
            self.problem(path, f"{error}{self.suffix}")
            return None

    def value(self, kind: Any, value: object, path: Path, secret: bool = False) -> object:
        """A value of any type that a field may have, or `FAILED`."""
        secret = secret or is_secret(kind)
        bare = get_args(kind)[0] if get_origin(kind) is Annotated else kind
        origin, args = get_origin(bare), get_args(bare)
        if is_struct(bare):
            if isinstance(value, bare):
                return value
            built = self.struct(bare, value, path)
            return FAILED if built is None else built
        if origin in (Union, types.UnionType):
            if value is None and types.NoneType in args:
                return None
            some = [arg for arg in args if arg is not types.NoneType]
            fitting = [arg for arg in some if is_struct(arg) == isinstance(value, Mapping)] if len(some) > 1 else some
            if len(fitting) == 1:
                return self.value(fitting[0], value, path, secret)
        if origin is list or (origin is tuple and args[1:] == (...,)):
            if isinstance(value, Text):
                value = [Text(part.strip()) for part in value.split(",") if part.strip()]
            elif value is None:  # all items are commented out
                value = []
            elif isinstance(value, str) and value and "," not in value:
                value = [value]
            if isinstance(value, list | tuple):
                value = [self.value(args[0], item, (*path, index), secret) for index, item in enumerate(value)]
                return FAILED if FAILED in value else self.leaf(kind, value, path, secret)
        if origin is dict and isinstance(value, Mapping | None):
            items = dict(value or {})
            if args[1] is str:  # labels: `gpu: true`
                items |= {key: self._written(item, (*path, key)) for key, item in items.items()}
            value = {key: self.value(args[1], item, (*path, key), secret) for key, item in items.items()}
            return FAILED if FAILED in value.values() else self.leaf(kind, value, path, secret)
        return self.leaf(kind, value, path, secret)

    def _written(self, value: object, path: Path) -> object:
        """Return a number or a boolean of a file as the text that the file has. Other values pass."""
        origin = self.origins.get(path)
        return origin.written if isinstance(value, int | float) and origin is not None and origin.written else value

    def leaf(self, kind: Any, value: object, path: Path, secret: bool) -> object:
        """A value that msgspec can judge as a whole."""
        if kind is Any:  # validated later against its real type, so a `Text` stays one
            return value
        text = isinstance(value, Text)
        bare = get_args(kind)[0] if get_origin(kind) is Annotated else kind
        name = next((key for key in reversed(path) if isinstance(key, str)), "")
        given, hint = value, ""
        if isinstance(value, str):
            word = value.strip().strip("\"'").lower()
            if get_origin(bare) is Literal:
                word = stored_tier(word) if bare == Tier else word
                value = next((each for each in get_args(bare) if str(each).lower() == word), value)
            elif bare is bool:
                value = _WORDS.get(word, word)
                text = True
            elif bare in (int, float):
                unit, written = unit_of(name, kind), value.strip().strip("\"'")
                number = parse_quantity(written, unit)
                value, hint = (value, advice(written, unit)) if number is None else (number, "")
        elif bare is str and not isinstance(value, bool):
            value = self._written(value, path)
        elif bare is int and isinstance(value, float) and value.is_integer():  # 1e6
            value = int(value)
        try:
            result: object = msgspec.convert(value, kind, strict=not text)
        except msgspec.ValidationError as error:
            return self.problem(path, f"{_complaint(kind, bare, given, secret, error)}{hint}{self.suffix}")
        if isinstance(result, float) and not math.isfinite(result):
            return self.problem(path, f"expected a finite number, got {shown(given, secret)}{self.suffix}")
        if isinstance(result, str):
            may_be_none = _ANY_KEY.fullmatch(name) or _ABOUT_A_SECRET.fullmatch(name) or result.startswith("/")
            is_certain = secret and (is_secret(kind) or not may_be_none)
            if why := why_no_secret(_secret_in(result, is_certain)):
                return self.problem(path, f"{why}{self.suffix}")
        return str(result) if isinstance(result, Text) else result


def _complaint(kind: Any, bare: Any, value: object, secret: bool, error: msgspec.ValidationError) -> str:
    if bare == Tier:
        kind = bare = TierName
    expected = describe(kind)
    if not expected:  # a type that configuration itself does not use: msgspec's own words, unless they show a secret
        return "not a valid value" if secret else str(error)
    got = shown(value, secret)
    if isinstance(value, bool) and bare is str:
        return f"expected {expected}, got {got}: YAML reads yes, no, on and off as true and false, so quote the string"
    guess = did_you_mean(value, get_args(bare)) if get_origin(bare) is Literal and isinstance(value, str) else ""
    return f"expected {expected}, got {got}{guess}"


def unknown_key(key: str, known: list[str]) -> str:
    """The message about a key that is not known."""
    return "unknown key" + (did_you_mean(key, known) or f" (known: {', '.join(sorted(known)) or 'none'})")


def describe(kind: Any) -> str:
    """A type in words: its `Meta(description=...)`, else its kind and bounds (`an integer from 0 to 65535`).

    Empty for a type that it has no words for.
    """
    bounds: dict[str, Any] = {}
    if get_origin(kind) is Annotated:
        kind, *metas = get_args(kind)
        for meta in metas:
            if isinstance(meta, Meta):
                if meta.description:
                    return meta.description
                if any(getattr(meta, bound) is not None for bound in ("min_length", "max_length", "pattern")):
                    return ""
                bounds |= {sign: plain_bound(bound) for sign in _SIGNS if (bound := getattr(meta, sign)) is not None}
    origin = get_origin(kind)
    if origin is Literal:
        return f"one of {', '.join(map(str, get_args(kind)))}"
    if origin in (Union, types.UnionType):
        members = [describe(arg) for arg in get_args(kind) if arg is not types.NoneType]
        return " or ".join(members) if all(members) else ""
    if is_struct(kind) or origin is dict:
        return "a mapping"
    word = _KINDS.get(origin or kind, "")
    if {"ge", "le"} <= bounds.keys():
        return f"{word} from {bounds['ge']} to {bounds['le']}"
    limits = " and ".join(f"{_SIGNS[sign]} {bound}" for sign, bound in bounds.items())
    return f"{word} {limits}".strip()


def kind_of(value: object) -> str:
    """A value's kind in words."""
    if isinstance(value, Mapping):
        return "a mapping"
    return next((word for kind, word in _KINDS.items() if isinstance(value, kind)), "nothing")


def shown(value: object, secret: bool) -> str:
    """Format a value for an error message: truncated if long, and only its type if it is a container or secret."""
    if value is None:
        return "nothing"
    if secret or isinstance(value, Mapping | list | tuple):
        return kind_of(value)
    if isinstance(value, bool):
        return str(value).lower()
    text = repr(without_user(value)) if isinstance(value, str) else str(value)
    return text if len(text) <= _SHOWN_MAX else f"{text[: _SHOWN_MAX - 3]}..."


def is_secret_key(key: str) -> bool:
    """True if what stands under this key of a free-form mapping should not be shown."""
    return _SECRET_KEY.search(key) is not None


def _secret_in(text: str, secret: bool) -> str:
    """All of a secret text. Of a URL, the password, or the user if it stands alone, as a token does."""
    user = _CREDENTIALS.search(text)
    return text if secret else user["secret"] if user else ""


def without_user(text: str) -> str:
    """The text with users and passwords in URLs replaced, also in `user:password@host` without a scheme."""
    return _USER_ALONE.sub(f"{HIDDEN}@", _USER_IN_URL.sub(f"://{HIDDEN}@", text))


def is_struct(kind: object) -> bool:
    """True for a Struct class."""
    return isinstance(kind, type) and issubclass(kind, Struct)


def field_types(kind: type[Struct]) -> dict[str, Any]:
    """Key -> type of a Struct's fields."""
    return {field.encode_name: field.type for field in msgspec.structs.fields(kind)}


def is_secret(kind: Any) -> bool:
    """True if the type, or one within it, is marked with `SECRET`."""
    if get_origin(kind) is Annotated:
        kind, *metas = get_args(kind)
        if any(isinstance(meta, Meta) and (meta.extra or {}).get("secret") for meta in metas):
            return True
    return not is_struct(kind) and any(is_secret(arg) for arg in get_args(kind) if arg is not ...)
