"""Explains a failed TLS handshake to the user of a client or a command: what is wrong, and what to do."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from mpreg_core.sockets import reason_of
from mpreg_core.text_files import PEM_BYTES_MAX, read_file_bytes

if TYPE_CHECKING:
    from cryptography.x509 import Certificate

UNSPECIFIED, NO_CRL, CRL_INVALID, NOT_YET_VALID, EXPIRED, CRL_EXPIRED, REVOKED = 1, 3, 8, 9, 10, 12, 23
"""Codes of OpenSSL's X509_verify_cert(3)."""

CHECK_CLOCKS = "check the clocks of both machines"
RENEW_OWN = "renew the client's certificate (MPREG_CERT_FILE), as with `mpreg tls cert renew`"
REPLACE_OWN = (
    "the client's certificate (MPREG_CERT_FILE) must allow clientAuth, come from a CA in the node's security.ca_file, "
    "and be followed by its intermediate CAs"
)
_OTHER_CA = (
    "set MPREG_CA_FILE or ca_file to the federation's CA, such as ca.pem; "
    "if it is that, append the intermediate CAs to the node's security.cert_file"
)
_OTHER_HOST = "connect by a name in the node's certificate, or add this one with `mpreg tls cert create --host`"

_BY_CODE = {
    **dict.fromkeys((2, 7, 18, 19, 20, 21), _OTHER_CA),
    **dict.fromkeys(
        (NO_CRL, CRL_INVALID, CRL_EXPIRED), "put the current list of the node's CA into MPREG_CRL_FILE or crl_file"
    ),
    **dict.fromkeys((62, 64), _OTHER_HOST),
    NOT_YET_VALID: CHECK_CLOCKS,
    EXPIRED: "renew the node's certificate, as with `mpreg tls cert renew`; "
    "if it is valid, check its CA's and this clock",
    REVOKED: "use another node, and give this one a new certificate and key",
    25: "the node's root CA allows no intermediate CA: sign with the root, or replace it",
    26: "give the node a certificate whose extendedKeyUsage has serverAuth and clientAuth",
}
"""For the node's certificate, by the code of OpenSSL's X509_verify_cert(3)."""

_BY_ALERT = {
    **dict.fromkeys(("UNKNOWN_CA", "DECRYPT_ERROR", "UNSUPPORTED_CERTIFICATE", "CERTIFICATE_UNKNOWN"), REPLACE_OWN),
    "BAD_CERTIFICATE": f"it may not be valid yet: {CHECK_CLOCKS}",
    "CERTIFICATE_EXPIRED": RENEW_OWN,
    "CERTIFICATE_REQUIRED": "check the port, or set MPREG_CERT_FILE and MPREG_KEY_FILE",
    "CERTIFICATE_REVOKED": "create another one with `mpreg tls cert create`",
}
"""For the client's certificate, by the node's alert (RFC 8446, 6.2)."""


def remedy_of(error: BaseException, ca_file: str = "") -> str:
    """Return what to do about a refused certificate. For any other error, return an empty text."""
    if isinstance(error, ssl.SSLCertVerificationError):
        code = getattr(error, "verify_code", 20)  # on macOS and Windows, the system's verifier sets no code
        return (code == EXPIRED and expired_authority(ca_file)) or _BY_CODE.get(code, "give the node a new certificate")
    if isinstance(error, ssl.SSLError):
        return _BY_ALERT.get((error.reason or "").partition("ALERT_")[2], "")
    return ""


def explain(error: Exception, ca_file: str = "") -> str:
    """Return the reason of a socket's error, and its remedy if there is one."""
    return "; ".join(filter(None, (reason_of(error), remedy_of(error, ca_file))))


def invalid_period(cert_file: str, ca_file: str) -> str:
    """Return the problem and its remedy if the client's certificate is not valid now, and else an empty text."""
    now = datetime.now(UTC)
    if expired := expired_authority(ca_file) or expired_intermediate(cert_file):
        return expired
    for certificate in _certificates(cert_file)[:1]:
        if (ends := certificate.not_valid_after_utc) < now:
            return f"{cert_file} expired on {ends:%Y-%m-%d %H:%M} UTC; {RENEW_OWN}"
        if now < (begins := certificate.not_valid_before_utc):
            return f"{cert_file} is not valid before {begins:%Y-%m-%d %H:%M} UTC; {CHECK_CLOCKS}"
    return ""


def expired_authority(ca_file: str) -> str:
    """Return the problem and its remedy if all CAs of a file have expired, and else an empty text."""
    ends = max((ca.not_valid_after_utc for ca in _certificates(ca_file)), default=None)
    if ends is None or ends > datetime.now(UTC):
        return ""
    remedy = "replace the authority, as with `mpreg tls ca create`, and all certificates with it"
    return f"the CA in {ca_file} expired on {ends:%Y-%m-%d %H:%M} UTC; {remedy}"


def expired_intermediate(cert_file: str) -> str:
    """Return the problem and its remedy if a CA after a file's first certificate has expired, and else nothing."""
    ends = min((ca.not_valid_after_utc for ca in _certificates(cert_file)[1:]), default=None)
    if ends is None or ends > datetime.now(UTC):
        return ""
    return f"the intermediate CA in {cert_file} expired on {ends:%Y-%m-%d %H:%M} UTC; get a certificate from a valid CA"


def _certificates(file: str) -> list[Certificate]:
    if not file:
        return []
    from cryptography import x509  # it takes long to import

    with suppress(OSError, ValueError, x509.InvalidVersion):
        return x509.load_pem_x509_certificates(read_file_bytes(file, PEM_BYTES_MAX))
    return []
