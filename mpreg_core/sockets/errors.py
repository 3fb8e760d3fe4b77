"""Socket errors, as evidence for failure detectors and as text for people."""

import errno
import os
import socket
import ssl
from typing import Literal

from mpreg_core.api.identity import CERTIFICATE_EXPIRED
from mpreg_core.errors import ForbiddenError

Evidence = Literal["refused", "reset", "unreachable"]
"""The evidence about a peer that a socket error gives to failure detectors."""

UNREACHABLE = frozenset((errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EHOSTDOWN, errno.ENETDOWN, errno.ETIMEDOUT))

_CERTIFICATE_TROUBLE = {
    9: "its certificate is not valid yet",
    10: CERTIFICATE_EXPIRED,
    23: "its certificate was revoked",
    **dict.fromkeys((2, 7, 18, 19, 20, 21), "another authority or key signed its certificate"),
}
"""Codes of OpenSSL's X509_verify_cert(3), in words."""


def evidence_of(error: Exception) -> Evidence | None:
    """Return the evidence about the peer in an error, or None if the fault is this host's own."""
    if isinstance(error, TimeoutError):  # ours has no number
        return "unreachable"
    if isinstance(error, ssl.SSLError):  # numbers of its own
        return None
    return evidence_of_errno(error.errno) if isinstance(error, OSError) else None


def evidence_of_errno(number: int | None) -> Evidence | None:
    """Return the evidence about the peer in an error number, or None if the fault is this host's own."""
    if number == errno.ECONNREFUSED:
        return "refused"
    if number in (errno.ECONNRESET, errno.EPIPE, errno.ECONNABORTED):
        return "reset"
    return "unreachable" if number in UNREACHABLE else None


def certificate_trouble(error: Exception) -> str:
    """Return why a certificate was rejected, if that ended a connection; else an empty text."""
    if isinstance(error, ForbiddenError):
        return error.message
    if isinstance(error, ssl.SSLCertVerificationError):
        return _CERTIFICATE_TROUBLE.get(error.verify_code, f"its certificate is refused: {error.verify_message}")
    if not isinstance(error, ssl.SSLError):
        return ""
    _, _, alert = (error.reason or "").partition("ALERT_")  # what the other side says: RFC 8446, 6.2
    if "CERTIFICATE" in alert or alert == "UNKNOWN_CA":
        return f"it refuses our certificate: {_in_words(alert)}"
    return "it shows no certificate" if error.reason == "PEER_DID_NOT_RETURN_A_CERTIFICATE" else ""


def _in_words(reason: str) -> str:
    return reason.lower().replace("_", " ")


def reason_of(error: Exception) -> str:
    """A few words for a person on why an attempt failed."""
    if isinstance(error, socket.gaierror):
        return f"the host name does not resolve ({error.strerror})"
    if isinstance(error, ssl.SSLError):
        return f"no TLS connection ({certificate_trouble(error) or _in_words(error.reason or str(error))})"
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno).lower()
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return str(error) or "it was closed"
