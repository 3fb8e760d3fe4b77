"""Certificate authority: creates and signs X.509 certificates with ECDSA P-256. It does no file I/O."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from hashlib import sha256
from ipaddress import ip_address

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from mpreg_client.connection.lineage import Lineage, parse_lineage
from mpreg_core.units import MS_PER_S

BACKDATED = timedelta(minutes=5)
"""Backdating of a new certificate, for hosts whose clock is behind."""

BACKDATED_PARTS = 20
"""A short-lived certificate is backdated by only one such part of its lifetime."""

RENEWAL_SERIALS = 64
"""The serial numbers that automatic renewal uses for one key. They are enough for ten years of the default lifetime."""


@dataclass(frozen=True, slots=True)
class Authority:
    """A CA certificate and its private key."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def federation(self) -> str:
        """The federation's name, from the common name."""
        return str(self.certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)[0].value)

    @property
    def ends(self) -> datetime:
        """Expiry of the CA, and so of all certificates that it has signed."""
        return self.certificate.not_valid_after_utc


def create_authority(
    federation: str, now: datetime, days: int, key: ec.EllipticCurvePrivateKey | None = None
) -> Authority:
    """An authority for a federation, with a new key if none is given."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, federation)])
    ends = now + timedelta(days=days)
    return Authority(_begin_ca(name, key, now - BACKDATED, ends, depth=1).sign(key, hashes.SHA256()), key)


def create_intermediate(root: Authority, now: datetime) -> Authority:
    """Return a CA that signs no further CA, and lasts as long as its root.

    It has the root's name, because a root may have a path length of 0, which allows no CA below it. A self-issued
    certificate does not count for that limit (RFC 5280, 4.2.1.9).
    """
    key = ec.generate_private_key(ec.SECP256R1())
    builder = _begin_ca(root.certificate.subject, key, now - BACKDATED, root.ends, depth=0)
    return Authority(_signed(builder, root), key)


def allowing_intermediate(root: Authority) -> x509.Certificate:
    """Return the root's certificate, signed again if it allows no CA below it. Go also counts a self-issued CA."""
    old = root.certificate
    if old.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length != 0 or not has_signed(old, old):
        return old
    return _begin_ca(old.subject, root.key, old.not_valid_before_utc, root.ends, depth=1).sign(
        root.key, hashes.SHA256()
    )


def issue(
    authority: Authority, uri: str, now: datetime, days: float, hosts: Sequence[str] = ()
) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Return a certificate for the identity `uri`, and its new key. `hosts` are names and addresses for HTTPS."""
    key = ec.generate_private_key(ec.SECP256R1())
    return sign(authority, names_of(uri, hosts), key.public_key(), now, days), key


def hub_hosts(node: str, host: str) -> list[str]:
    """Return the names at which a hub serves HTTPS."""
    return list(dict.fromkeys((node, host, "localhost", "127.0.0.1")))


def names_of(uri: str, hosts: Sequence[str]) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri), *map(_host, hosts)])


def _host(text: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ip_address(text))
    except ValueError:
        return x509.DNSName(text)


def sign(
    authority: Authority,
    names: x509.SubjectAlternativeName,
    key: ec.EllipticCurvePublicKey,
    now: datetime,
    days: float,
    *,
    serial: int = 0,
    first_serial: int = 0,
    issued_ms: int = 0,
) -> x509.Certificate:
    """Return a certificate for both server and client authentication. By default, it begins a lineage now."""
    serial, lifetime_s = serial or x509.random_serial_number(), round(timedelta(days=days).total_seconds())
    lineage = Lineage(first_serial or serial, issued_ms or int(now.timestamp() * MS_PER_S))
    subject = x509.Name([x509.NameAttribute(NameOID.DN_QUALIFIER, str(lineage))])
    begins = now - min(BACKDATED, timedelta(seconds=lifetime_s // BACKDATED_PARTS))
    ends = min(now + timedelta(seconds=lifetime_s), authority.ends)
    builder = (
        _begin(subject, authority.certificate.subject, key, begins, ends)
        .serial_number(serial)
        .add_extension(names, critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
    )
    return _signed(builder, authority)


def renewed(
    authority: Authority, old: x509.Certificate, now: datetime, days: float, serial: int = 0
) -> x509.Certificate:
    """Return a certificate with the names, the key and the lineage of an older one. By default, `serial` is random."""
    key, first = old.public_key(), lineage_of(old)
    assert isinstance(key, ec.EllipticCurvePublicKey), "the CA signs no other certificates"
    names = old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return sign(authority, names, key, now, days, serial=serial, first_serial=first.serial, issued_ms=first.issued_ms)


def renewal_serials(first_serial: int) -> range:
    """Return the serial numbers that hubs give to the renewals of a certificate.

    A CRL revokes only the numbers that it lists (RFC 5280, 6.3.3), and the offline CA never learns of a renewal. So it
    lists all of these. After as many renewals, the number of a certificate that has long expired is used again.
    """
    start = first_serial - first_serial % RENEWAL_SERIALS
    return range(max(start, 1), start + RENEWAL_SERIALS)


def next_serial(old: x509.Certificate) -> int:
    """Return the serial number of a certificate's automatic renewal."""
    serials = renewal_serials(lineage_of(old).serial)
    return serials[(old.serial_number + 1 - serials.start) % len(serials)]


def lifetime_days(certificate: x509.Certificate) -> float:
    """Return the `days` for which a certificate was signed."""
    span_s = (certificate.not_valid_after_utc - certificate.not_valid_before_utc).total_seconds()
    backdated_s = min(BACKDATED.total_seconds(), span_s // (BACKDATED_PARTS + 1))
    return timedelta(seconds=span_s - backdated_s) / timedelta(days=1)


def lineage_of(certificate: x509.Certificate) -> Lineage:
    """Return the lineage in a certificate's subject. One without it counts as the first of its key."""
    stated = "".join(str(it.value) for it in certificate.subject.get_attributes_for_oid(NameOID.DN_QUALIFIER))
    begins_ms = int(certificate.not_valid_before_utc.timestamp() * MS_PER_S)
    return parse_lineage(stated) or Lineage(certificate.serial_number, begins_ms)


def has_signed(ca: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
    except InvalidSignature, ValueError, TypeError:
        return False
    return True


def pin_of(certificate: x509.Certificate) -> str:
    """Return the hash of a certificate's public key, as kubeadm writes it (RFC 7469, 2.4)."""
    form = serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    return f"sha256:{sha256(certificate.public_key().public_bytes(*form)).hexdigest()}"


def certificate_pem(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    """A private key as PEM, without a password."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def _begin(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePublicKey, begins: datetime, ends: datetime
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .not_valid_before(begins)
        .not_valid_after(ends)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
    )


def _begin_ca(
    name: x509.Name, key: ec.EllipticCurvePrivateKey, begins: datetime, ends: datetime, *, depth: int
) -> x509.CertificateBuilder:
    return (
        _begin(name, name, key.public_key(), begins, ends)
        .serial_number(x509.random_serial_number())
        .add_extension(x509.BasicConstraints(ca=True, path_length=depth), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
    )


def _signed(builder: x509.CertificateBuilder, authority: Authority) -> x509.Certificate:
    identifier = authority.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    signer = x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier)
    return builder.add_extension(signer, critical=False).sign(authority.key, hashes.SHA256())


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )
