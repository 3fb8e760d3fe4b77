"""Certificate revocation lists (RFC 5280, section 5).

OpenSSL could check them, too, but only for new connections. A stolen key would keep its open ones.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256

from cryptography import x509

from mpreg_client.connection.lineage import stated_lineage
from mpreg_client.connection.revocation import load_pem_lists
from mpreg_client.connection.tls import reason_of
from mpreg_core.errors import ConfigError
from mpreg_core.text_files import PEM_BYTES_MAX, decode_text, read_file_bytes
from mpreg_node.security.authority import has_signed


class RevokedCertificates:
    """The certificates in `crl_file`: PEM lists of several CAs, or one DER list. Raises `ConfigError`.

    The CA of each list must be in `ca_file`, or among the intermediate CAs in `cert_file`. An empty list may also
    be of an unknown CA with the name of a known one: the hubs' intermediate CA has the name of its root.
    """

    def __init__(self, crl_file: str, ca_file: str, cert_file: str) -> None:
        try:
            authorities = [*_certificates(ca_file), *_certificates(cert_file)[1:]]
            lists = _lists(crl_file)
            signed = [each for each in lists if _is_signed(each, authorities)]
            for each in lists:
                if each not in signed and (len(each) or all(each.issuer != other.issuer for other in signed)):
                    issuer = each.issuer.rfc4514_string()
                    raise ValueError(f"no CA in {ca_file} has signed it; add the certificate of {issuer} there")
        except (OSError, ValueError) as error:
            why = f"cannot load {crl_file} as a certificate revocation list: {reason_of(error)}"
            raise ConfigError(why, where="security.crl_file") from None
        self._issuers_of: dict[int, set[x509.Name]] = {}  # a serial number is unique only for one CA
        for each in lists:
            for entry in each:
                self._issuers_of.setdefault(entry.serial_number, set()).add(each.issuer)
        self.digest = sha256(str(sorted(self._issuers_of)).encode()).digest() if self._issuers_of else b""
        self._revoke_subordinates(authorities)
        self.periods = _periods(signed)

    def _revoke_subordinates(self, authorities: Sequence[x509.Certificate]) -> None:
        """Revoke the CAs below a revoked one. A verified chain ends at the first CA in `ca_file`, so it may lack it."""
        parents = {ca: [other for other in authorities if _has_issued(other, ca)] for ca in authorities}
        while below := [
            ca
            for ca, above in parents.items()
            if above and not self._is_revoked(ca) and all(map(self._is_revoked, above))
        ]:
            for ca in below:
                self._issuers_of.setdefault(ca.serial_number, set()).add(ca.issuer)

    def _is_revoked(self, certificate: x509.Certificate) -> bool:
        return certificate.issuer in self._issuers_of.get(certificate.serial_number, ())

    def has(self, certificate: Mapping[str, object]) -> bool:
        """True if a peer's certificate from `certificate_of` is revoked, or the first of its lineage, or a CA."""
        lineage = stated_lineage(certificate)
        if lineage is not None and lineage.serial in self._issuers_of:  # our serial numbers are random
            return True
        chain = certificate.get("chain")
        if isinstance(chain, tuple) and chain:
            with suppress(ValueError):  # OpenSSL accepts encodings that cryptography does not
                names = map(_issuer_and_serial, chain)
                return any(issuer in self._issuers_of.get(serial, ()) for issuer, serial in names)
        return int(str(certificate["serialNumber"]), 16) in self._issuers_of


@lru_cache(maxsize=4096)
def _issuer_and_serial(der: bytes) -> tuple[x509.Name, int]:
    certificate = x509.load_der_x509_certificate(der)
    return certificate.issuer, certificate.serial_number


def _periods(lists: Sequence[x509.CertificateRevocationList]) -> list[tuple[float, float]]:
    newest = {it.issuer: it for it in sorted(lists, key=lambda it: it.last_update_utc)}
    return [
        (it.last_update_utc.timestamp(), ends.timestamp()) for it in newest.values() if (ends := it.next_update_utc)
    ]


def _is_signed(crl: x509.CertificateRevocationList, authorities: Sequence[x509.Certificate]) -> bool:
    signers = [ca.public_key() for ca in authorities if ca.subject == crl.issuer]
    return any(crl.is_signature_valid(key) for key in signers)  # type: ignore[arg-type]


def _has_issued(ca: x509.Certificate, certificate: x509.Certificate) -> bool:
    """False for a root, of which `ca` may be a cross-signed copy."""
    return has_signed(ca, certificate) and not has_signed(certificate, certificate)


def _certificates(file: str) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(read_file_bytes(file, PEM_BYTES_MAX))


def _lists(file: str) -> list[x509.CertificateRevocationList]:
    raw = read_file_bytes(file, PEM_BYTES_MAX)
    with suppress(ValueError):
        return [x509.load_der_x509_crl(raw)]
    if lists := load_pem_lists(decode_text(raw)):
        return lists
    raise ValueError("it has none")
