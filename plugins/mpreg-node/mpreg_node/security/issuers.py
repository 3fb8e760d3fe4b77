"""The intermediate CA of the global hubs: its PEM form, and which certificates it renews."""

from collections.abc import Sequence
from datetime import UTC, datetime

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from mpreg_core.errors import ConfigError
from mpreg_core.sockets import reason_of
from mpreg_core.text_files import PEM_BYTES_MAX, read_text_file
from mpreg_node.security.authority import Authority, certificate_pem, has_signed, key_pem, lineage_of
from mpreg_node.security.record import Issuer

ENABLE = "run `mpreg security enable-renewal`"


def parse_issuer(pem: str) -> Issuer:
    """Parse an intermediate CA's certificate and key. Raises `ConfigError`."""
    authority = _parse(pem)
    return Issuer(
        lineage_of(authority.certificate).issued_ms,
        certificate_pem(authority.certificate).decode(),
        key_pem(authority.key).decode(),
    )


def read_issuer(file: str) -> Issuer:
    """Read `security.issuer_file`. Raises `ConfigError`."""
    try:
        return parse_issuer(read_text_file(file, PEM_BYTES_MAX))
    except (OSError, ConfigError) as error:
        raise ConfigError(f"cannot load {file}: {reason_of(error)}", where="security.issuer_file") from None


def signing_authority(issuer: Issuer) -> Authority:
    """Return the issuer as a CA that can sign. Raises `ConfigError`."""
    if not issuer.key:
        raise ConfigError(f"this hub has no intermediate CA: {ENABLE}")
    authority = _parse(issuer.certificate + issuer.key)
    if authority.ends <= datetime.now(UTC):
        raise ConfigError("the intermediate CA has expired with its root: replace the authority")
    return authority


def is_below(issuer: Issuer, root: bytes) -> bool:
    """True if a CA, in DER, has signed the issuer."""
    return bool(issuer.certificate) and has_signed(x509.load_der_x509_certificate(root), _certificate(issuer))


def renews(issuer: Issuer, chain: Sequence[bytes]) -> bool:
    """True if the issuer renews the first certificate of a verified chain in DER: mpreg made it, under the same root.

    Such a certificate has its lineage as its subject. Or it has no subject, and the root signed it before the issuer.
    """
    certificate = x509.load_der_x509_certificate(chain[0])
    if certificate.subject:
        is_ours = [it.value for it in certificate.subject] == [str(lineage_of(certificate))]
    else:
        is_ours = len(chain) == 2 and certificate.not_valid_before_utc <= _certificate(issuer).not_valid_before_utc
    return is_ours and isinstance(certificate.public_key(), ec.EllipticCurvePublicKey) and is_below(issuer, chain[-1])


def _certificate(issuer: Issuer) -> x509.Certificate:
    return x509.load_pem_x509_certificate(issuer.certificate.encode())


def _parse(pem: str) -> Authority:
    expected = "expected the certificate and the ECDSA key of an intermediate CA, as PEM"
    try:
        certificate = x509.load_pem_x509_certificate(pem.encode())
        key = serialization.load_pem_private_key(pem.encode(), password=None)
        is_ca = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
        certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except ValueError, TypeError, UnsupportedAlgorithm, x509.ExtensionNotFound:
        raise ConfigError(f"{expected}, got something else") from None
    if not is_ca or not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise ConfigError(f"{expected}, got another certificate or another key")
    if has_signed(certificate, certificate):
        raise ConfigError(f"{expected}, got a root CA: keep that one offline")
    return Authority(certificate, key)
