"""Parses what Consul's clients send: query parameters, durations, and the definitions of services and checks.

Anything that would change Consul's answer and has no effect here raises `UnsupportedError`.
"""

import re
from collections.abc import Collection
from typing import Annotated, Any, Literal, TypeVar
from urllib.parse import parse_qsl

import msgspec
from msgspec import Meta, Struct, field

from mpreg_admin_http import check_encoding
from mpreg_core import InvalidInputError, MpregError

T = TypeVar("T", bound=Struct)

CheckStatus = Literal["passing", "warning", "critical"]

PARAMETERS_MAX = 64

_UNITS_S = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_DURATION_PART = r"([0-9]{1,12}(?:\.[0-9]{1,12})?)(ns|us|µs|ms|s|m|h)"
_BOOLEANS = {"": True, "1": True, "t": True, "true": True, "0": False, "f": False, "false": False}


class UnsupportedError(MpregError):
    """The request needs a feature of Consul that mpreg does not have. It had no effect."""

    code = "unsupported"

    def __init__(self, feature: str) -> None:
        super().__init__(f"mpreg does not support {feature}")


class Parameters:
    """A query string. The last value of a name counts, except in `all`."""

    def __init__(self, raw: bytes) -> None:
        check_encoding(raw, "query")
        if raw.count(b"&") >= PARAMETERS_MAX:
            raise InvalidInputError(f"expected at most {PARAMETERS_MAX} parameters, got more", where="query")
        self._pairs = parse_qsl(raw.decode(), keep_blank_values=True)
        self._last = dict(self._pairs)

    def allow(self, names: Collection[str]) -> None:
        """Raise `UnsupportedError` for any other parameter, unless its value selects everything."""
        for name, value in self._pairs:
            is_neutral = (name in ("ns", "partition") and value in ("", "default")) or (name, value) == ("filter", "")
            if name not in names and not is_neutral:
                raise UnsupportedError(f"the query parameter {name!r:.80} on this endpoint")

    def text(self, name: str) -> str:
        """Return a value, or the empty string."""
        return self._last.get(name, "")

    def all(self, name: str) -> list[str]:
        """Return the values of a parameter that may be repeated."""
        return [value for each, value in self._pairs if each == name and value]

    def flag(self, name: str) -> bool:
        """Return a boolean. A parameter without a value is true."""
        value = _BOOLEANS.get(self._last.get(name, "0").lower())
        if value is None:
            raise InvalidInputError(f"expected true or false, got {self._last[name]!r:.40}", where=name)
        return value

    def number(self, name: str) -> int:
        """Return a natural number, or 0."""
        value = self.text(name) or "0"
        if not re.fullmatch(r"[0-9]{1,20}", value):
            raise InvalidInputError(f"expected a natural number, got {value!r:.40}", where=name)
        return int(value)


def seconds(duration: str | int, where: str) -> float:
    """Parse a duration of Go, such as `1m30s`. A number is in nanoseconds, and the empty string is 0."""
    if isinstance(duration, int):
        return duration / 1e9
    if duration in ("", "0"):
        return 0.0
    if not re.fullmatch(f"(?:{_DURATION_PART}){{1,8}}", duration):
        raise InvalidInputError(f"expected a duration such as 10s or 1m30s, got {duration!r:.40}", where=where)
    return sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(_DURATION_PART, duration))


Duration = str | Annotated[int, Meta(ge=0, le=2**62)]
Weight = Annotated[int, Meta(ge=0, le=65_535)]


class CheckDefinition(Struct, kw_only=True):
    """A health check. It has one of `ttl`, `http`, `tcp` and `grpc`."""

    id: str = ""
    check_id: str = ""
    name: str = ""
    notes: str = ""
    service_id: str = ""
    status: CheckStatus | None = None
    ttl: Duration = ""
    http: str = ""
    tcp: str = ""
    grpc: str = ""
    grpc_use_tls: bool = False
    method: str = "GET"
    interval: Duration = ""
    timeout: Duration = ""
    deregister_critical_service_after: Duration = ""


class Weights(Struct, kw_only=True):
    """The weights of an instance in SRV records."""

    passing: Weight = 1
    warning: Weight = 1


class ServiceDefinition(Struct, kw_only=True):
    """The body of `agent/service/register`."""

    name: str
    id: str = ""
    tags: list[str] = []
    meta: dict[str, str] = {}
    address: str = ""
    port: Annotated[int, Meta(ge=0, le=65_535)] = 0
    weights: Weights = field(default_factory=Weights)
    check: CheckDefinition | None = None
    checks: list[CheckDefinition] = []


class CheckUpdate(Struct, kw_only=True):
    """The body of `agent/check/update`."""

    status: CheckStatus
    output: str = ""


_NESTED: dict[str, type[Struct]] = {"weights": Weights, "check": CheckDefinition, "checks": CheckDefinition}


def decode(raw: bytes, kind: type[T]) -> T:
    """Decode a JSON body. Raises `InvalidInputError` and `UnsupportedError`."""
    try:
        return msgspec.convert(_normalized(msgspec.json.decode(raw), kind), kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidInputError(f"request decode failed: {error}", where="body") from None
    except RecursionError:
        raise InvalidInputError("expected JSON with less nesting", where="body") from None


def _normalized(value: Any, kind: type[Struct]) -> Any:
    """Rename keys to the fields of `kind`, as Consul ignores their case and underscores. Drop Go's zero values."""
    if isinstance(value, list):
        return [_normalized(each, kind) for each in value]
    if not isinstance(value, dict):
        return value
    fields, found = {name.replace("_", ""): name for name in kind.__struct_fields__}, {}
    for key, item in value.items():
        name = fields.get(key.lower().replace("_", ""))
        if _is_zero(item) and not (name == "meta" or (name is not None and kind is Weights)):
            continue
        if name is None:
            raise UnsupportedError(f"the field {key!r:.80}")
        if item is not None:
            found[name] = _normalized(item, _NESTED[name]) if name in _NESTED else item
    return found


def _is_zero(value: Any) -> bool:
    return all(map(_is_zero, value.values())) if isinstance(value, dict) else not value
