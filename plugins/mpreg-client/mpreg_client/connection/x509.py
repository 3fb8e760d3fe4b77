"""Reads a few fields of certificates and revocation lists (RFC 5280), because a client may lack `cryptography`.

It gets only what OpenSSL has accepted before, and verifies no signature. Functions raise `ValueError`.
"""

import re
from base64 import b64decode
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import NamedTuple

from mpreg_core.text_files import PEM_BYTES_MAX, read_text_file

INTEGER, UTC_TIME, GENERALIZED_TIME, SEQUENCE = 0x02, 0x17, 0x18, 0x30
KEY_ID, VERSION, CRL_EXTENSIONS, EXTENSIONS = 0x80, 0xA0, 0xA0, 0xA3
AUTHORITY_KEY_IDENTIFIER = bytes.fromhex("551d23")
LONG_FORM = 0x80


class Issuer(NamedTuple):
    """A CA, by the attributes of its name. `key_id` tells CAs of one name apart, and may be empty."""

    name: tuple[bytes, ...]
    key_id: bytes

    def matches(self, other: Issuer) -> bool:
        """True if both name the same CA."""
        return self.name == other.name and (self.key_id == other.key_id or not (self.key_id and other.key_id))


class Certificate(NamedTuple):
    """A certificate's CA, serial number and validity period."""

    issuer: Issuer
    serial: int
    begins: datetime
    ends: datetime


class RevocationList(NamedTuple):
    """The serial numbers that a CA has revoked. `ends` is the list's `nextUpdate`."""

    issuer: Issuer
    serials: frozenset[int]
    ends: datetime | None


def read_blocks(file: str, label: str) -> list[bytes]:
    """Return the PEM blocks with this label, as DER. Raises `OSError`, too."""
    pattern = f"-----BEGIN {label}-----(.+?)-----END"
    return [b64decode(it) for it in re.findall(pattern, read_text_file(file, PEM_BYTES_MAX), re.DOTALL)]


def parse_certificate(der: bytes) -> Certificate:
    """RFC 5280, section 4.1."""
    (_, serial), _, (_, name), (_, validity), *rest = _signed_fields(der, VERSION)
    begins, ends = (_time(*it) for it in _elements(validity))
    return Certificate(_issuer(name, dict(rest).get(EXTENSIONS, b"")), int.from_bytes(serial), begins, ends)


def parse_revocation_list(der: bytes) -> RevocationList:
    """RFC 5280, section 5.1."""
    _, (_, name), _, *rest = _signed_fields(der, INTEGER)
    optional = dict(rest)
    ends = next((_time(tag, text) for tag, text in rest if tag in (UTC_TIME, GENERALIZED_TIME)), None)
    serials = frozenset(int.from_bytes(_first(it)) for it in _contents(optional.get(SEQUENCE, b"")))
    return RevocationList(_issuer(name, optional.get(CRL_EXTENSIONS, b"")), serials, ends)


def _signed_fields(der: bytes, version_tag: int) -> list[tuple[int, bytes]]:
    """Return the fields after the optional version."""
    first, *rest = _elements(_first(_first(der)))
    return rest if first[0] == version_tag else [first, *rest]


def _issuer(name: bytes, extensions: bytes) -> Issuer:
    """Names compare without their string types, case and repeated spaces (section 7.1)."""
    parts = (part for group in _contents(name) for attribute in _contents(group) for part in _contents(attribute))
    values = {oid: value for oid, *_, value in map(_contents, _contents(_first(extensions)))}
    identifier = dict(_elements(_first(values.get(AUTHORITY_KEY_IDENTIFIER, b""))))
    return Issuer(tuple(b" ".join(part.lower().split()) for part in parts), identifier.get(KEY_ID, b""))


def _time(tag: int, text: bytes) -> datetime:
    century = "" if tag == GENERALIZED_TIME else "19" if text >= b"50" else "20"
    return datetime.strptime(century + text.decode(), "%Y%m%d%H%M%S%z").astimezone(UTC)


def _first(der: bytes) -> bytes:
    return next(_contents(der), b"")


def _contents(der: bytes) -> Iterator[bytes]:
    return (content for _, content in _elements(der))


def _elements(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each element (X.690, section 8.1)."""
    at = 0
    while at < len(der):
        tag, length = der[at : at + 2]
        at += 2
        if length == LONG_FORM:
            raise ValueError("expected DER, got an element without a length")
        if length > LONG_FORM:
            digits = length - LONG_FORM
            length, at = int.from_bytes(der[at : at + digits]), at + digits
        yield tag, der[at : at + length]
        at += length
