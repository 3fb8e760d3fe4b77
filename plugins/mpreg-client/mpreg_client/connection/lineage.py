"""The lineage of a certificate: the first one of its key, from which it descends by renewals.

A certificate of mpreg's CA has its lineage in its subject. So a revocation of the first certificate also covers the
renewed ones, even those from a hub that did not know of the revocation yet.
"""

import re
import ssl
from collections.abc import Mapping
from typing import Any, NamedTuple

_QUALIFIER = re.compile(r"mpreg:([0-9a-f]{1,40}):([0-9]{1,15})")


class Lineage(NamedTuple):
    """The serial number of the first certificate, and the Unix time at which it was issued."""

    serial: int
    issued_ms: int

    def __str__(self) -> str:
        """The value of the subject's `dnQualifier`."""
        return f"mpreg:{self.serial:x}:{self.issued_ms}"


def parse_lineage(qualifier: str) -> Lineage | None:
    """Return the lineage in a `dnQualifier`, or None if it has another meaning."""
    found = _QUALIFIER.fullmatch(qualifier)
    return Lineage(int(found[1], 16), int(found[2])) if found else None


def stated_lineage(certificate: Mapping[str, Any]) -> Lineage | None:
    """Return the lineage in the subject of a result of `getpeercert`."""
    subject = dict(attribute for part in certificate.get("subject", ()) for attribute in part)
    return parse_lineage(subject.get("dnQualifier", ""))


def first_issued_ms(certificate: Mapping[str, Any]) -> int:
    """Return when a result of `getpeercert` was first issued. One without a lineage counts as the first of its key."""
    lineage = stated_lineage(certificate)
    return lineage.issued_ms if lineage else int(ssl.cert_time_to_seconds(certificate["notBefore"]) * 1000)
