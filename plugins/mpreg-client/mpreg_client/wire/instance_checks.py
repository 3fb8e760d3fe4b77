"""Validation of a registration. A client or node checks it before it calls its hub, and the hub checks it again."""

import re
from collections.abc import Iterator
from itertools import chain
from urllib.parse import urlsplit

from msgspec import json

from mpreg_client.wire.arguments import check_concurrency
from mpreg_core import limits
from mpreg_core.api.clusters import CLUSTER_STATUSES, MAINTENANCE, Cluster, HealthCheck, ProxyOptions
from mpreg_core.api.credentials import HIDDEN, redacted_address
from mpreg_core.errors import InvalidInputError
from mpreg_core.frames.codec import DECODE_ERRORS
from mpreg_core.ids import ZONE
from mpreg_core.names import INTERNAL, is_id

TTL_MAX_S = 1e8
RESPONSE_TIMEOUT_S_MAX = 86_400
ENDPOINTS_MAX = 16
CHECK_INTERVAL_S = (1.0, 3600.0)
ENDPOINT_BYTES_MAX = 256
CHECK_ADDRESS_BYTES_MAX = 4096
CHECK_ID_CHARACTERS_MAX = REASON_CHARACTERS_MAX = 1024
HTTP_TOKEN = r"[\w!#$%&'*+.^`|~-]+"
ID_GRAMMAR = "1 to 63 letters, digits, '.', '_' or '-', the first a letter or digit"

type Wrong = Iterator[tuple[str, str, str]]
"""An invalid field: its name, what was expected, and its value."""


def check_instance(instance: Cluster) -> None:
    """Raises `InvalidInputError` naming the instance and the field."""
    if not isinstance(instance, Cluster):
        raise InvalidInputError(f"expected a `mpreg_client.Cluster(id=..., services=...)`, got {instance!r:.80}")
    if not is_id(instance.id):
        raise InvalidInputError(f"expected an instance id of {ID_GRAMMAR}, got {instance.id!r:.80}")
    check_concurrency(instance.concurrency)
    check_concurrency(instance.streams, "streams")
    rules = _wrong_words, _wrong_check, wrong_numbers, _wrong_checks, _wrong_proxy, _wrong_size
    for field, expected, got in chain.from_iterable(rule(instance) for rule in rules):
        raise InvalidInputError(f"{field}: expected {expected}, got {got}", where=f"cluster {instance.id}")


def wrong_numbers(instance: Cluster) -> Wrong:
    """Yield the numeric fields that are out of range."""
    if not 0 < instance.capacity <= limits.CLUSTER_CAPACITY_MAX:
        yield "capacity", f"a number above 0, up to {limits.CLUSTER_CAPACITY_MAX:g}", f"{instance.capacity}"
    if not 0 <= instance.load <= limits.CLUSTER_LOAD_MAX:
        yield "load", f"a number from 0 (idle) up to {limits.CLUSTER_LOAD_MAX:g}, 1 being full", f"{instance.load}"
    place = instance.coordinates
    if place is not None and not (-90 <= place.latitude <= 90 and -180 <= place.longitude <= 180):
        expected = "a latitude of -90 to 90 and a longitude of -180 to 180 degrees"
        yield "coordinates", expected, f"{place.latitude}, {place.longitude}"
    if instance.ttl is not None and not 0 < instance.ttl <= TTL_MAX_S:
        yield "ttl", f"seconds above 0, up to {TTL_MAX_S:g}", f"{instance.ttl}"


def _wrong_words(instance: Cluster) -> Wrong:
    for field, node in (("node", instance.node), ("home", instance.home), ("owner", instance.owner)):
        if node and not is_id(node):
            yield field, f"an id of {ID_GRAMMAR}", f"{node!r:.80}"
    for field, status in (("status", instance.status), ("reported", instance.reported or "healthy")):
        if status not in CLUSTER_STATUSES:
            yield field, ", ".join(CLUSTER_STATUSES), f"{status!r:.80}"
    if not 1 <= len(instance.services) <= limits.SERVICES_PER_CLUSTER_MAX:
        yield "services", f"1 to {limits.SERVICES_PER_CLUSTER_MAX}", f"{len(instance.services)}"
    for service in instance.services:
        if not is_id(service) or service.startswith(INTERNAL):
            yield "services", f"names of {ID_GRAMMAR}, not {INTERNAL}*", f"{service!r:.80}"
    if len(instance.endpoints) > ENDPOINTS_MAX:
        yield "endpoints", f"at most {ENDPOINTS_MAX}", f"{len(instance.endpoints)}"
    for endpoint in instance.endpoints:
        if not (_is_address(endpoint) and _takes_requests(endpoint)):
            expected = f"http://host:port/path or https://..., up to {ENDPOINT_BYTES_MAX} printable ASCII characters"
            yield "endpoints", expected, f"{redacted_address(endpoint)!r:.80}"
        elif endpoint == redacted_address(endpoint) and HIDDEN in endpoint:
            yield "endpoints", "its credentials, which listings hide", f"{endpoint!r:.80}"
    for name, text in instance.tags.items():
        if not (name and isinstance(name, str) and isinstance(text, str)):
            yield "tags", "a name and a text", f"{name!r:.80}: {text!r:.80}"
    if (size := len(instance.tags.get(ZONE, "").encode(errors="replace"))) > limits.TAG_BYTES_MAX:
        yield "tags", f"a {ZONE} of at most {limits.TAG_BYTES_MAX} bytes", f"{size}"


def _wrong_proxy(instance: Cluster) -> Wrong:
    if (it := instance.proxy) is None:
        return
    if not isinstance(it, ProxyOptions):
        yield "proxy", "a `ProxyOptions`", f"{it!r:.80}"
    elif it.response_timeout is not None and not 0 < it.response_timeout <= RESPONSE_TIMEOUT_S_MAX:
        yield "response_timeout", f"seconds above 0, up to {RESPONSE_TIMEOUT_S_MAX}", f"{it.response_timeout}"


def _defined(instance: Cluster) -> list[HealthCheck]:
    """Return the checks that the registry has not added."""
    return [it for it in instance.checks if it.id != MAINTENANCE and not (it.of_node and instance.owner)]


def _wrong_size(instance: Cluster) -> Wrong:
    try:
        size = len(json.encode((instance.tags, [it.definition() for it in _defined(instance)])))
    except UnicodeError:
        yield "tags", "valid Unicode", "a lone surrogate"
        return
    if size > limits.REGISTRATION_BYTES_MAX:
        yield "tags and checks", f"at most {limits.REGISTRATION_BYTES_MAX} bytes together", f"{size}"


def _wrong_checks(instance: Cluster) -> Wrong:
    for check in instance.checks:
        if not isinstance(check, HealthCheck):
            yield "checks", "a `HealthCheck`", f"{check!r:.80}"
        try:
            json.decode(json.encode(check), type=HealthCheck)
        except (*DECODE_ERRORS, TypeError, UnicodeError) as error:
            yield "checks", "fields of the documented types", f"another: {error}"
    checks, ids = _defined(instance), set()
    if len(checks) > limits.CHECKS_MAX:
        yield "checks", f"at most {limits.CHECKS_MAX}", f"{len(checks)}"
    for check in checks:
        if check.id in ids or check.id.startswith(INTERNAL) or not 0 < len(check.id) <= CHECK_ID_CHARACTERS_MAX:
            expected = f"distinct ids of 1 to {CHECK_ID_CHARACTERS_MAX} characters, not {INTERNAL}*"
            yield "checks", expected, f"{check.id!r:.80}"
        ids.add(check.id)
        for field, expected, got in chain(_wrong_timing(check), _wrong_request(check)):
            yield f"{field} of the check {check.id!r:.80}", expected, got


def _wrong_timing(check: HealthCheck) -> Wrong:
    for field in ("interval", "timeout", "ttl", "deregister_after"):
        if (value := getattr(check, field)) is not None and not 0 < value <= TTL_MAX_S:
            yield field, f"seconds above 0, up to {TTL_MAX_S:g}", f"{value}"
    if check.interval < CHECK_INTERVAL_S[0]:
        yield "interval", f"at least {CHECK_INTERVAL_S[0]:g} second", f"{check.interval}"
    for field in ("successes_before_healthy", "failures_before_degraded", "failures_before_unhealthy"):
        if (value := getattr(check, field)) is not None and not 0 < value <= 1_000_000:
            yield field, "1 to 1000000", f"{value}"
    if check.address and check.ttl is not None:
        yield "ttl", "none beside an address", f"{check.ttl}"


def _wrong_request(check: HealthCheck) -> Wrong:
    yield from _wrong_address("address", check.address, CHECK_ADDRESS_BYTES_MAX)
    if not re.fullmatch(HTTP_TOKEN, check.method, re.ASCII):
        yield "method", "an HTTP method", f"{check.method!r:.40}"
    for name, value in check.headers:
        if not re.fullmatch(HTTP_TOKEN, name, re.ASCII) or not value.replace("\t", " ").isprintable():
            yield "headers", "an HTTP field name, and a value on one line", f"the header {name!r:.80}"


def _wrong_check(instance: Cluster) -> Wrong:
    low, high = CHECK_INTERVAL_S
    if not low <= instance.check_interval <= high:
        yield "check_interval", f"{low:g} to {high:g} seconds", f"{instance.check_interval}"
    yield from _wrong_address("check", instance.check, ENDPOINT_BYTES_MAX)


def _wrong_address(field: str, address: str, bytes_max: int) -> Wrong:
    if not address:
        return
    kind, _, rest = address.partition(":")
    if not kind or not rest.strip("/") or not _is_address(address, bytes_max):
        expected = f"an address such as http://host:port/path, of at most {bytes_max} printable ASCII characters"
        yield field, expected, f"{redacted_address(address)!r:.80}"
    if kind in ("http", "https") and not _takes_requests(address):
        yield field, f"{kind}://host:port/path", f"{redacted_address(address)!r:.80}"
    if kind in ("tcp", "grpc", "grpcs"):
        _, _, port = rest.removeprefix("//").partition("/")[0].rpartition(":")
        if not (rest.startswith("//") and port.isdigit() and 0 < int(port) < 1 << 16):
            yield field, f"{kind}://host:port", f"{redacted_address(address)!r:.80}"


def check_reason(reason: object) -> None:
    """Raise `InvalidInputError` unless this is a reason for maintenance, or None."""
    if reason is not None and not (isinstance(reason, str) and len(reason) <= REASON_CHARACTERS_MAX):
        expected = f"a text of at most {REASON_CHARACTERS_MAX} characters, or none to end maintenance"
        raise InvalidInputError(f"expected {expected}, got {reason!r:.80}", where="reason")


def polled(instance: Cluster) -> list[str]:
    """Return the addresses of all health checks of an instance."""
    return [address for address in (instance.check, *(it.address for it in _defined(instance))) if address]


def _is_address(text: str, bytes_max: int = ENDPOINT_BYTES_MAX) -> bool:
    return text.isascii() and text.isprintable() and len(text) <= bytes_max


def _takes_requests(endpoint: str) -> bool:
    try:
        parts = urlsplit(endpoint)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:  # invalid host or port
        return False


def place(instance: Cluster) -> str:
    """Describe where an instance runs. Two registrations are of the same instance only if this is equal."""
    if instance.owner:
        return f"owner {instance.owner}"
    return f"node {instance.node}" if instance.node else f"endpoints {', '.join(instance.endpoints) or 'none'}"
