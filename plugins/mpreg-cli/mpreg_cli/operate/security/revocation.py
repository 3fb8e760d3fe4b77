"""The certificates that a CA has issued and revoked, and its CRL (RFC 5280) for `security.crl_file`."""

import fcntl
from contextlib import suppress
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from mpreg_cli.operate.security.authority import read_pem
from mpreg_cli.operate.security.ca_defaults import ISSUER
from mpreg_client.connection.revocation import load_pem_lists
from mpreg_core import ConfigError, node_uri
from mpreg_core.durable_files import appending, replacing
from mpreg_core.text_files import PEM_BYTES_MAX, read_text_file
from mpreg_node.security.authority import Authority, lineage_of, renewal_serials

ISSUED, REVOKED = "issued.txt", "revoked.pem"
JOINED = "a host from `mpreg join` needs `mpreg security revoke --node`"


def note(directory: Path, certificate: x509.Certificate) -> None:
    """Remember what the authority has signed, because the file may be gone when it has to be revoked."""
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
    with appending(directory / ISSUED) as file:
        file.write(f"{certificate.serial_number:x} {uri}\n".encode())


def check_good(directory: Path, cert_file: Path) -> None:
    """Raise `ConfigError` if a certificate is revoked: its key may be in the wrong hands. Raises `OSError`, too."""
    revoked = {entry.serial_number for crl in _read(directory / REVOKED) for entry in crl}
    certificates = x509.load_pem_x509_certificates(read_pem(cert_file)) if revoked else []
    if any({it.serial_number, lineage_of(it).serial} & revoked for it in certificates):
        files = f"{cert_file} and {cert_file.with_suffix('.key')}"
        raise ConfigError(f"it is revoked, and its key may be stolen: remove {files}, then create new ones")


def revoke(authority: Authority, directory: Path, owner: str, now: datetime) -> int:
    """Revoke all certificates whose URI begins with `owner`, and those that hubs renew from them.

    Return how many of them this CA has signed. Raises `ConfigError` and `OSError`.
    """
    crl_file, noted = directory / REVOKED, directory / ISSUED
    rows = [line.split() for line in _text(noted).splitlines() if line.strip()] if noted.exists() else []
    try:
        serials = {int(serial, 16) for serial, uri in rows if f"{uri}/".startswith(f"{owner}/")}
    except ValueError:
        raise ConfigError("expected a serial number and a URI on each line", where=str(noted)) from None
    if not serials:
        raise ConfigError(f"this CA has issued no certificate for {owner}; {JOINED}", where=str(noted))
    is_renewed = (directory / ISSUER).exists() and owner.startswith(node_uri(authority.federation, ""))
    listed = {each for serial in serials for each in renewal_serials(serial)} if is_renewed else serials
    with noted.open("rb") as lock:  # two commands at once would each write the list without the other's entries
        with suppress(OSError):  # the file system has no locks
            fcntl.flock(lock, fcntl.LOCK_EX)
        lists = _read(crl_file)
        if any(len(crl) and not crl.is_signature_valid(authority.key.public_key()) for crl in lists):
            remedy = "keep only this CA's list here, and give the nodes another file with both"
            raise ConfigError(f"it has revocations of another CA, which would be lost; {remedy}", where=str(crl_file))
        entries = {entry.serial_number: entry for crl in lists for entry in crl}
        for serial in sorted(listed - set(entries)):
            entries[serial] = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now).build()
        try:
            write_revoked(authority, directory, list(entries.values()), now)
        except OSError as error:
            why, folder = (error.strerror or "").lower(), crl_file.resolve().parent
            link = "it is a link, and " if crl_file.is_symlink() else ""
            message = f"cannot be replaced: {why}; {link}the new list is written in {folder}; allow that, and retry"
            raise ConfigError(message, where=str(crl_file)) from None
    return len(serials)


def _text(file: Path) -> str:
    try:
        return read_text_file(file, PEM_BYTES_MAX)
    except OSError as error:
        raise ConfigError(f"cannot be read: {error.strerror}", where=str(file)) from None


def _read(crl_file: Path) -> list[x509.CertificateRevocationList]:
    """Return the lists in a file, if it exists. While an authority is replaced, it may have those of both."""
    if not crl_file.exists():
        return []
    with suppress(ValueError):
        if lists := load_pem_lists(_text(crl_file)):
            return lists
    raise ConfigError("expected a certificate revocation list", where=str(crl_file))


def write_revoked(authority: Authority, directory: Path, entries: list[x509.RevokedCertificate], now: datetime) -> None:
    """Write the CRL. It expires with the CA, so that a stale copy does not reject valid certificates.

    It also covers what the hubs' intermediate CA signs, because that has the root's name (RFC 5280, 6.3.3). A list of
    the intermediate CA itself would hide this one from OpenSSL and Java.
    """
    issuer = authority.certificate
    identifier = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    builder = (
        x509.CertificateRevocationListBuilder(revoked_certificates=entries)
        .issuer_name(issuer.subject)
        .last_update(now)
        .next_update(authority.ends)
        .add_extension(x509.CRLNumber(int(now.timestamp() * 1000)), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier), critical=False)
    )
    with replacing(directory / REVOKED) as file:
        file.write(builder.sign(authority.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM))
