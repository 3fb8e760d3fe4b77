"""Checks a server's chain against revocation lists, at the end of each TLS handshake.

OpenSSL's own check demands a list of the CA that signed the server's certificate. An intermediate CA may publish none.
Here, the list of any CA in the chain is enough, and each certificate of the chain is checked.
"""

import re
import ssl
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple, cast

from cryptography import x509

from mpreg_client.connection.lineage import stated_lineage
from mpreg_client.connection.remedies import CRL_EXPIRED, CRL_INVALID, NO_CRL, REVOKED, UNSPECIFIED
from mpreg_core.sockets import certificate_of
from mpreg_core.text_files import PEM_BYTES_MAX, read_text_file

_PEM = re.compile(r"-----BEGIN X509 CRL-----.+?-----END X509 CRL-----", re.DOTALL)
_CUT_BEGIN = re.compile(r"^-{1,5}(?:B[A-Z0-9 ]*)?\Z", re.MULTILINE)
_UNREADABLE = (ValueError, TypeError, x509.InvalidVersion, x509.DuplicateExtension)


class _Issuer(NamedTuple):
    """A CA, by its name. `key_id` tells CAs of one name apart."""

    name: str
    key_id: bytes | None

    def matches(self, other: _Issuer) -> bool:
        return self.name == other.name and (self.key_id == other.key_id or not (self.key_id and other.key_id))


class _List(NamedTuple):
    """A revocation list, with the serial numbers that it revokes."""

    crl: x509.CertificateRevocationList
    issuer: _Issuer
    serials: frozenset[int]


def load_pem_lists(pem: str) -> list[x509.CertificateRevocationList]:
    """Return all revocation lists in PEM; the library loads only the first. Raises `ValueError`."""
    blocks = _PEM.findall(pem)
    if len(blocks) < pem.count("-----BEGIN X509 CRL") or _CUT_BEGIN.search(pem):
        raise ValueError("a list has no END line, so the file may be cut; copy it again")
    try:
        return [x509.load_pem_x509_crl(block.encode()) for block in blocks]
    except x509.InvalidVersion as error:
        raise ValueError(str(error)) from None


def refuse_revoked(context: ssl.SSLContext, crl_file: str) -> None:
    """Make a context check each server. Raises `OSError` and `ValueError`.

    The CAs that it trusts by now need a list. Those that it gets later, such as the system's, do not.
    """
    crls = load_pem_lists(read_text_file(crl_file, PEM_BYTES_MAX))
    context.load_verify_locations(crl_file)  # OpenSSL checks the syntax
    lists = [_List(crl, _issuer(crl), frozenset(entry.serial_number for entry in crl)) for crl in crls]
    authorities = frozenset(context.get_ca_certs(binary_form=True))

    def check(secured: ssl.SSLSocket | ssl.SSLObject) -> None:
        certificate = certificate_of(secured) or {}
        chain = cast("Sequence[bytes]", certificate.get("chain", ()))
        _check_chain(chain, lists, needs_list=not chain or chain[-1] in authorities)
        lineage = stated_lineage(certificate)
        if lineage is not None and any(lineage.serial in each.serials for each in lists):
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


def _check_chain(chain: Sequence[bytes], lists: Sequence[_List], *, needs_list: bool) -> None:
    try:
        certificates = map(x509.load_der_x509_certificate, chain[:-1] or chain)  # the last is the trust anchor
        issued = [(certificate.serial_number, _issuer(certificate)) for certificate in certificates]
    except _UNREADABLE as error:
        raise _refusal(UNSPECIFIED, str(error)) from None
    covered = [
        (serial, found)
        for serial, issuer in issued
        if (found := [each for each in lists if each.issuer.matches(issuer)])
    ]
    if needs_list and not covered:
        raise _refusal(NO_CRL, "unable to get certificate CRL")
    if not all(_is_signed(each.crl, chain) for _, of_issuer in covered for each in of_issuer):
        raise _refusal(CRL_INVALID, "CRL signature failure, or it is not yet valid")
    for serial, of_issuer in covered:
        if any(serial in each.serials for each in of_issuer):
            raise _refusal(REVOKED, "certificate revoked")
        if all((ends := each.crl.next_update_utc) and ends < datetime.now(UTC) for each in of_issuer):
            raise _refusal(CRL_EXPIRED, "CRL has expired")


def _issuer(signed: x509.Certificate | x509.CertificateRevocationList) -> _Issuer:
    """Return the CA that has signed. Names compare without their case and repeated spaces (RFC 5280, section 7.1)."""
    identifiers = (each.value for each in signed.extensions if isinstance(each.value, x509.AuthorityKeyIdentifier))
    key_id = next((identifier.key_identifier for identifier in identifiers), None)
    return _Issuer(" ".join(signed.issuer.rfc4514_string().lower().split()), key_id)


def _is_signed(crl: x509.CertificateRevocationList, chain: Sequence[bytes]) -> bool:
    """True if a CA of the chain has signed a list, and not for a later time."""
    keys = (x509.load_der_x509_certificate(der).public_key() for der in chain[1:] or chain)
    try:
        return crl.last_update_utc <= datetime.now(UTC) and any(map(crl.is_signature_valid, keys))  # type: ignore[arg-type]
    except _UNREADABLE:
        return False


def _refusal(code: int, message: str) -> ssl.SSLCertVerificationError:
    """Return the error that OpenSSL raises for this code."""
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, f"certificate verify failed: {message}")
    error.library, error.reason = "SSL", "CERTIFICATE_VERIFY_FAILED"
    error.verify_code, error.verify_message = code, message
    return error
