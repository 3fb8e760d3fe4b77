"""Checks a server's chain against revocation lists, at the end of each TLS handshake.

OpenSSL's own check demands a list of the CA that signed the server's certificate. An intermediate CA may publish none.
Here, the list of any CA in the chain is enough, and each certificate of the chain is checked. Without the package
`cryptography`, only OpenSSL can verify a list's signature, so its check applies too.
"""

import ssl
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from importlib.util import find_spec
from typing import Any, cast

from mpreg_client.connection.lineage import stated_lineage
from mpreg_client.connection.x509 import RevocationList, parse_certificate, parse_revocation_list, read_blocks
from mpreg_core.sockets import certificate_of, check_pem_sizes

UNSPECIFIED, NO_CRL, CRL_INVALID, CRL_EXPIRED, REVOKED = 1, 3, 8, 12, 23
"""Codes of OpenSSL's X509_verify_cert(3)."""


def refuse_revoked(context: ssl.SSLContext, crl_file: str) -> None:
    """Make a context check each server. Raises `OSError` and `ValueError`.

    The CAs that it trusts by now need a list. Those that it gets later, such as the system's, do not.
    """
    check_pem_sizes(crl_file)
    context.load_verify_locations(crl_file)  # OpenSSL checks the syntax
    lists = {it: parse_revocation_list(it) for it in read_blocks(crl_file, "X509 CRL")}
    if not (can_verify := find_spec("cryptography") is not None):
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_LEAF
    authorities = frozenset(context.get_ca_certs(binary_form=True))

    def check(secured: ssl.SSLSocket | ssl.SSLObject) -> None:
        certificate = certificate_of(secured) or {}
        chain = cast("Sequence[bytes]", certificate.get("chain", ()))
        _check_chain(chain, lists, needs_list=not chain or chain[-1] in authorities, verifies=can_verify)
        lineage = stated_lineage(certificate)
        if lineage is not None and any(lineage.serial in crl.serials for crl in lists.values()):
            raise _refusal(REVOKED, "certificate revoked")

    class CheckedSocket(ssl.SSLSocket):
        def do_handshake(self, *args: Any, **options: Any) -> None:
            super().do_handshake(*args, **options)  # gevent's class has no `block`
            check(self)

    class CheckedObject(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            check(self)

    context.sslsocket_class, context.sslobject_class = CheckedSocket, CheckedObject


def _check_chain(
    chain: Sequence[bytes], lists: Mapping[bytes, RevocationList], *, needs_list: bool, verifies: bool
) -> None:
    try:
        certificates = [parse_certificate(der) for der in chain[:-1] or chain]  # the last is the trust anchor
    except ValueError as error:
        raise _refusal(UNSPECIFIED, str(error)) from None
    covered = {
        it: found for it in certificates if (found := [crl for crl in lists.values() if crl.issuer.matches(it.issuer)])
    }
    if needs_list and not covered:
        raise _refusal(NO_CRL, "unable to get certificate CRL")
    for der, crl in lists.items() if verifies else ():
        if any(crl in found for found in covered.values()) and not _is_signed(der, chain):
            raise _refusal(CRL_INVALID, "CRL signature failure, or it is not yet valid")
    for certificate, of_issuer in covered.items():
        if any(certificate.serial in crl.serials for crl in of_issuer):
            raise _refusal(REVOKED, "certificate revoked")
        if all(crl.ends is not None and crl.ends < datetime.now(UTC) for crl in of_issuer):
            raise _refusal(CRL_EXPIRED, "CRL has expired")


def _is_signed(crl: bytes, chain: Sequence[bytes]) -> bool:
    """True if a CA of the chain has signed a list, and not for a later time."""
    from cryptography import x509

    try:
        parsed, keys = (
            x509.load_der_x509_crl(crl),
            (x509.load_der_x509_certificate(it).public_key() for it in chain[1:] or chain),
        )
        return parsed.last_update_utc <= datetime.now(UTC) and any(map(parsed.is_signature_valid, keys))  # type: ignore[arg-type]
    except ValueError, TypeError, x509.InvalidVersion:
        return False


def _refusal(code: int, message: str) -> ssl.SSLCertVerificationError:
    """Return the error that OpenSSL raises for this code."""
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, f"certificate verify failed: {message}")
    error.library, error.reason = "SSL", "CERTIFICATE_VERIFY_FAILED"
    error.verify_code, error.verify_message = code, message
    return error
