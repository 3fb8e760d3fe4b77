"""Parses what Consul's clients send: query parameters, durations, and the definitions of services and checks.

Anything that would change Consul's answer and has no effect here raises `UnsupportedError`.
"""

import re
from collections.abc import Collection
from functools import cache
from types import UnionType
from typing import Annotated, Any, Literal, get_args, get_origin
from urllib.parse import parse_qsl

import msgspec
from msgspec import Meta, Struct, structs

from mpreg_admin_http import check_encoding
from mpreg_core import InvalidInputError, MpregError

INTERVAL_S_MIN, TIMEOUT_S, DEREGISTER_S_MIN = 1.0, 10.0, 60.0
"""Consul's minimums and default for a check."""

CheckStatus = Literal["passing", "warning", "critical"]

PARAMETERS_MAX = 64

_UNITS_S = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "\u03bcs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_DURATION_PART = r"([0-9]{1,19}(?:\.[0-9]{0,30})?|\.[0-9]{1,30})(ns|[uµ\u03bc]s|ms|s|m|h)"
BOOLEANS = {"": True, "1": True, "t": True, "true": True, "0": False, "f": False, "false": False}
_NEUTRAL = {
    "ns": ("", "default"),
    "partition": ("", "default"),
    "segment": ("", "_all"),
    "filter": ("",),
    "peer": ("",),
}
"""Values of parameters that select everything."""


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
            if name not in names and value not in _NEUTRAL.get(name, ()):
                raise UnsupportedError(f"the query parameter {name!r:.80} on this endpoint")

    def text(self, name: str) -> str:
        """Return a value, or the empty string."""
        return self._last.get(name, "")

    def all(self, name: str) -> list[str]:
        """Return the values of a parameter that may be repeated."""
        return [value for each, value in self._pairs if each == name and value]

    def flag(self, name: str) -> bool:
        """Return a boolean. A parameter without a value is true."""
        value = BOOLEANS.get(self._last.get(name, "0").lower())
        if value is None:
            raise InvalidInputError(f"expected true or false, got {self._last[name]!r:.40}", where=name)
        return value

    def number(self, name: str) -> int:
        """Return a natural number, or 0."""
        value = self.text(name) or "0"
        if not re.fullmatch(r"[0-9]{1,20}", value):
            raise InvalidInputError(f"expected a natural number, got {value!r:.40}", where=name)
        return int(value)


def seconds(duration: str | float, where: str) -> float:
    """Parse a duration of Go, such as `1m30s`. A number is in nanoseconds, and the empty string is 0."""
    if not isinstance(duration, str):
        return duration / 1e9
    if duration in ("", "0"):
        return 0.0
    if not re.fullmatch(f"[+]?(?:{_DURATION_PART}){{1,8}}", duration):
        raise InvalidInputError(f"expected a duration such as 10s or 1m30s, got {duration!r:.40}", where=where)
    return sum(float(number) * _UNITS_S[unit] for number, unit in re.findall(_DURATION_PART, duration))


Duration = str | Annotated[float, Meta(ge=0, le=2**62)]
Weight = Annotated[int, Meta(ge=0, le=65_535)]
Port = Annotated[int, Meta(ge=0, le=65_535)]
Count = Annotated[int, Meta(ge=0, le=2**31)]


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
    header: dict[str, list[str]] = {}
    body: str = ""
    disable_redirects: bool = False
    tls_skip_verify: bool = False
    tls_server_name: str = ""
    success_before_passing: Count = 1
    failures_before_warning: Count | None = None
    failures_before_critical: Count = 1
    interval: Duration = ""
    timeout: Duration = ""
    deregister_critical_service_after: Duration = ""


class Weights(Struct, frozen=True, kw_only=True):
    """The weights of an instance in SRV records."""

    passing: Weight = 1
    warning: Weight = 0


class TaggedAddress(Struct, kw_only=True):
    """A further address of a service."""

    address: str = ""
    port: Port = 0


class ServiceFields(Struct, kw_only=True):
    """The fields that a service has both at an agent and in the catalog."""

    id: str = ""
    tags: list[str] = []
    meta: dict[str, str] = {}
    address: str = ""
    port: Port = 0
    tagged_addresses: dict[str, TaggedAddress] = {}
    weights: Weights = Weights(warning=1)
    enable_tag_override: bool = False


class ServiceDefinition(ServiceFields, kw_only=True):
    """The body of `agent/service/register`."""

    name: str
    check: CheckDefinition | None = None
    checks: list[CheckDefinition] = []


class CatalogService(ServiceFields, kw_only=True):
    """A service in `catalog/register`."""

    service: str


class CatalogCheck(Struct, kw_only=True):
    """A check in `catalog/register`. Nobody runs it: `definition` is stored for an external monitor."""

    node: str = ""
    check_id: str = ""
    name: str = ""
    notes: str = ""
    service_id: str = ""
    status: CheckStatus = "critical"
    output: str = ""
    type: str = ""
    definition: dict[str, str | int | bool | list[str] | dict[str, list[str]] | None] = {}


class CatalogRegistration(Struct, kw_only=True):
    """The body of `catalog/register`."""

    node: str
    id: str = ""
    address: str = ""
    datacenter: str = ""
    tagged_addresses: dict[str, str] = {}
    node_meta: dict[str, str] = {}
    skip_node_update: bool = False
    service: CatalogService | None = None
    check: CatalogCheck | None = None
    checks: list[CatalogCheck] = []


class CatalogDeregistration(Struct, kw_only=True):
    """The body of `catalog/deregister`. Without a service or a check, it means the node."""

    node: str
    datacenter: str = ""
    service_id: str = ""
    check_id: str = ""


class CheckUpdate(Struct, kw_only=True):
    """The body of `agent/check/update`."""

    status: CheckStatus
    output: str = ""


_WITHOUT_EFFECT: dict[type, tuple[str, ...]] = {
    CatalogService: ("createindex", "modifyindex", "contenthash", "datacenter"),
    CatalogCheck: ("createindex", "modifyindex", "servicename", "servicetags"),
    CatalogRegistration: ("writerequest",),
    CatalogDeregistration: ("writerequest", "address"),
}
"""Fields that Consul computes itself. Clients send them back with an entry that they have read."""

_DEFAULTS = (("namespace", "default"), ("partition", "default"), ("outputmaxsize", 4096))


def decode[T: Struct](raw: bytes, kind: type[T]) -> T:
    """Decode a JSON body. Raises `InvalidInputError` and `UnsupportedError`."""
    try:
        return msgspec.convert(_normalized(msgspec.json.decode(raw), kind), kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidInputError(f"request decode failed: {error}", where="body") from None
    except RecursionError:
        raise InvalidInputError("expected JSON with less nesting", where="body") from None


def _normalized(value: Any, kind: Any) -> Any:
    """Rename keys to the fields of `kind`, as Consul ignores their case and underscores. Drop Go's zero values."""
    origin, arguments = get_origin(kind), get_args(kind)
    if value is None and (kind is str or origin is list):  # in a list or a map
        return kind()
    if origin is UnionType and value is not None:
        return _normalized(value, arguments[0])
    if origin is list and isinstance(value, list):
        return [_normalized(each, arguments[0]) for each in value]
    if origin is dict and isinstance(value, dict):
        return {key: _normalized(each, arguments[1]) for key, each in value.items()}
    if not (isinstance(value, dict) and hasattr(kind, "__struct_fields__")):
        return value
    fields, found = _fields_of(kind), {}
    for key, item in value.items():
        name = _plain(key)
        if (field := fields.get(name)) is None:
            if not (_is_zero(key, item) or (name, item) in _DEFAULTS or name in _WITHOUT_EFFECT.get(kind, ())):
                raise UnsupportedError(f"the field {key!r:.80}")
        elif item is not None and (kind is Weights or get_origin(field.type) is dict or not _is_zero(key, item)):
            found[field.name] = _normalized(item, field.type) if isinstance(item, list | dict) else item
    return found


@cache
def _fields_of(kind: type[Struct]) -> dict[str, structs.FieldInfo]:
    return {_plain(field.name): field for field in structs.fields(kind)}


def _plain(key: str) -> str:
    return key.lower().replace("_", "")


def _is_zero(key: str, value: Any) -> bool:
    """An empty `SidecarService` is not zero: it asks for a sidecar with the default settings."""
    if not isinstance(value, dict):
        return not value
    return _plain(key) != "sidecarservice" and all(_is_zero(*item) for item in value.items())


def deregister_after(given_s: float) -> float | None:
    """Return the time after which a critical service is deregistered, or None if it stays."""
    return max(given_s, DEREGISTER_S_MIN) if given_s else None
