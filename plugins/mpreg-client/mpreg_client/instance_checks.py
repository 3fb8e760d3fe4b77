"""Validation of a registration. A client or node checks it before it calls its hub, and the hub checks it again."""

from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from itertools import chain
from typing import TypeAlias
from urllib.parse import urlsplit

from mpreg_client.arguments import check_concurrency
from mpreg_core import limits
from mpreg_core.api.clusters import CLUSTER_STATUSES, Cluster
from mpreg_core.errors import InvalidInputError
from mpreg_core.names import INTERNAL, is_id

TTL_MAX_S = 1e8
ENDPOINTS_MAX = 16
CHECK_INTERVAL_S = (1.0, 3600.0)
ENDPOINT_BYTES_MAX = 256
ID_GRAMMAR = "1 to 63 letters, digits, '.', '_' or '-', the first a letter or digit"

Wrong: TypeAlias = Iterator[tuple[str, str, str]]
"""An invalid field: its name, what was expected, and its value."""


def check_instance(instance: Cluster) -> None:
    """Raises `InvalidInputError` naming the instance and the field."""
    if not isinstance(instance, Cluster):
        raise InvalidInputError(f"expected a `mpreg_client.Cluster(id=..., services=...)`, got {instance!r:.80}")
    if not is_id(instance.id):
        raise InvalidInputError(f"expected a cluster id of {ID_GRAMMAR}, got {instance.id!r:.80}")
    check_concurrency(instance.concurrency)
    for field, expected, got in chain(_wrong_words(instance), _wrong_check(instance), wrong_numbers(instance)):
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
    for field, node in (("node", instance.node), ("home", instance.home)):
        if node and not is_id(node):
            yield field, f"an id of {ID_GRAMMAR}", f"{node!r:.80}"
    if instance.status not in CLUSTER_STATUSES:
        yield "status", ", ".join(CLUSTER_STATUSES), f"{instance.status!r:.80}"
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
            yield "endpoints", expected, f"{endpoint!r:.80}"
    if len(instance.tags) > limits.TAGS_MAX:
        yield "tags", f"at most {limits.TAGS_MAX}", f"{len(instance.tags)}"
    for name, text in instance.tags.items():
        size = max(len(name.encode(errors="replace")), len(text.encode(errors="replace")))
        if not name or size > limits.TAG_BYTES_MAX:
            expected = f"a name, and name and text of at most {limits.TAG_BYTES_MAX} bytes"
            yield "tags", expected, f"{name!r:.80} with {size} bytes"


def _wrong_check(instance: Cluster) -> Wrong:
    low, high = CHECK_INTERVAL_S
    if not low <= instance.check_interval <= high:
        yield "check_interval", f"{low:g} to {high:g} seconds", f"{instance.check_interval}"
    if not instance.check:
        return
    kind, _, rest = instance.check.partition(":")
    if not kind or not rest.strip("/") or not _is_address(instance.check):
        expected = (
            f"an address such as http://host:port/path, of at most {ENDPOINT_BYTES_MAX} printable ASCII characters"
        )
        yield "check", expected, f"{instance.check!r:.80}"
    if kind in ("tcp", "grpc", "grpcs"):
        _, _, port = rest.removeprefix("//").partition("/")[0].rpartition(":")
        if not (rest.startswith("//") and port.isdigit() and 0 < int(port) < 1 << 16):
            yield "check", f"{kind}://host:port", f"{instance.check!r:.80}"


def is_reachable(instance: Cluster, hub_host: str, host: str) -> bool:
    """False if the instance has a loopback address, and `host` is another machine than that of its hub.

    There, the same address would lead to another application.
    """
    if host == hub_host or (_is_loopback(host) and _is_loopback(hub_host)):
        return True
    for address in (*instance.endpoints, instance.check):
        with suppress(ValueError):
            if _is_loopback(urlsplit(address).hostname or ""):
                return False
    return True


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ip_address(host).is_loopback or ip_address(host).is_unspecified
    except ValueError:
        return False


def _is_address(text: str) -> bool:
    return text.isascii() and text.isprintable() and len(text) <= ENDPOINT_BYTES_MAX


def _takes_requests(endpoint: str) -> bool:
    try:
        parts = urlsplit(endpoint)
        return parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:  # invalid host or port
        return False


def place(instance: Cluster) -> str:
    """Describe where an instance runs. Two registrations are of the same instance only if this is equal."""
    return f"node {instance.node}" if instance.node else f"endpoints {', '.join(instance.endpoints) or 'none'}"
