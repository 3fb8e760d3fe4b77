"""A registration as two rows of a table, so that a change of its health does not send its tags and checks again.

The first row is a `Cluster` without defaults, with the fields of `Header`. The second has the `Details`, if there are
any. A registration with few and short tags, and without checks or an owner, has only the first.
"""

from collections.abc import Collection, Mapping
from typing import Annotated, Any
from zlib import crc32

from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace

from mpreg_client.wire.instance_checks import check_instance
from mpreg_core.api.clusters import Cluster, ClusterStatus, HealthCheck
from mpreg_core.errors import InvalidInputError
from mpreg_core.limits import TAG_BYTES_MAX, TAGS_MAX

VERSION_MAX = 1 << 62
"""A registration's version is its time in ms by the wall clock, but above that of each earlier one that is known."""

DETAILS = "+"
"""If one table has both rows, the key of the second is this and the id. No id begins so."""

type Version = Annotated[int, Meta(ge=0, le=VERSION_MAX)]


class Header(Struct, frozen=True):
    """The part of a row that is not a field of its instance. `statuses` are those of the checks, in their order."""

    version: Version = 0
    details: int | None = None  # the checksum of its details
    statuses: tuple[ClusterStatus | None, ...] = ()
    outputs: tuple[str, ...] = ()


class Details(Struct, frozen=True, array_like=True):
    """The parts of a registration that may be large, and rarely change."""

    tags: dict[str, str]
    checks: tuple[HealthCheck, ...]


decode_header, decode_details = msgpack.Decoder(Header).decode, msgpack.Decoder(Details).decode
decode_outline = msgpack.Decoder(Cluster).decode

_UNSET = Cluster(id="", services=())
_LOCAL = ("hub", "region", "checks")
_FREQUENT = ("load", "check_error")


def _has_details(instance: Cluster) -> bool:
    """True if a registration needs the second row."""
    sizes = (len(text.encode(errors="replace")) for tag in instance.tags.items() for text in tag)
    is_large = len(instance.tags) > TAGS_MAX or max(sizes, default=0) > TAG_BYTES_MAX
    return bool(instance.owner or instance.checks) or is_large


def encode_rows(instance: Cluster, version: int) -> tuple[bytes, bytes | None]:
    """Return both rows. What changes often is only sent by an owner: a hub that takes over finds it out."""
    omitted: Collection[str] = _LOCAL if instance.owner else _LOCAL + _FREQUENT
    values = ((name, getattr(instance, name)) for name in Cluster.__struct_fields__ if name not in omitted)
    fields: dict[str, Any] = {name: value for name, value in values if value != getattr(_UNSET, name)}
    fields["version"] = version
    if not _has_details(instance):
        return msgpack.encode(fields), None
    details = msgpack.encode(Details(fields.pop("tags", {}), tuple(it.definition() for it in instance.checks)))
    fields |= {"details": crc32(details), "statuses": [it.status for it in instance.checks]}
    fields["outputs"] = [it.output if instance.owner or not (it.address or it.ttl) else "" for it in instance.checks]
    return msgpack.encode(fields), details


def decode_rows(row: bytes, details: bytes | None) -> Cluster | None:
    """Return the registration, or None if the details are missing or belong to another row."""
    instance, header = decode_outline(row), decode_header(row)
    if header.details is None:
        return instance
    if details is None or crc32(details) != header.details:
        return None
    found, statuses, outputs = decode_details(details), iter(header.statuses), iter(header.outputs)
    checks = tuple(replace(it, status=next(statuses, None), output=next(outputs, "")) for it in found.checks)
    return replace(instance, tags=found.tags, checks=checks)


def keyed_rows(name: str, instance: Cluster | None) -> tuple[tuple[str, bytes | None], ...]:
    """Return the changes that put both rows into one table, or with None remove them."""
    row, details = encode_rows(instance, 0) if instance is not None else (None, None)
    return (DETAILS + name, details), (name, row)


def registration_in(rows: Mapping[str, bytes | None], name: str) -> Cluster | None:
    """Return a registration from a table with both rows, if it is whole."""
    row = rows.get(name)
    return decode_rows(row, rows.get(DETAILS + name)) if row is not None else None


def check_either_row(key: str, row: bytes) -> None:
    """Validate a row of a table with both. Raises one of `topics.UNREADABLE`."""
    if key.startswith(DETAILS):
        decode_details(row)
    else:
        check_row(key, row)


def check_row(key: str, row: bytes) -> None:
    """Validate the first row. Raises one of `topics.UNREADABLE`."""
    instance = decode_outline(row)
    decode_header(row)
    try:
        check_instance(instance)
    except InvalidInputError as error:
        raise ValueError(str(error)) from None
    if instance.id != key:
        raise ValueError(f"a registration under another key: {key!r:.80}")
