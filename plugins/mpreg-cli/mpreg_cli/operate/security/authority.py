"""The files of a federation's own certificate authority, and of what it signs: PEM."""

import errno
import os
from collections.abc import Callable
from contextlib import ExitStack
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from mpreg_core import ConfigError
from mpreg_core.durable_files import OWNER_ONLY, creating, replacing
from mpreg_core.text_files import NotTextError, decode_text
from mpreg_node.security.authority import Authority, has_signed, key_pem, renewed

PEM_BYTES_MAX = 1024 * 1024

type Record = Callable[[x509.Certificate], None]
"""Records a certificate before it is written. The CA can revoke only those that it has recorded."""


def read_pem(file: Path) -> bytes:
    """Return a file with certificates or a key, as UTF-8. Raises `OSError` and `ConfigError`."""
    with file.open("rb") as opened:
        raw = opened.read(PEM_BYTES_MAX + 1)
    if len(raw) > PEM_BYTES_MAX:
        raise ConfigError(f"expected a PEM file of at most {PEM_BYTES_MAX} bytes, got more", where=str(file))
    try:
        return decode_text(raw).encode()
    except NotTextError as error:
        raise ConfigError(str(error), where=str(file)) from None


def renew(
    authority: Authority, cert_file: Path, now: datetime, days: int, record: Record = lambda _: None
) -> x509.Certificate:
    """Replace a certificate by one that lasts longer, for the same name and key, and give it.

    So the key file stays as it is, and always belongs to the certificate. Raises `OSError`, and `ConfigError` if the
    authority did not sign the old certificate: whoever wrote it may have chosen another name.
    """
    old, *above = _read(cert_file)
    signer = next(
        (it for it in above if _is_ca(it) and has_signed(authority.certificate, it) and has_signed(it, old)),
        authority.certificate,
    )
    try:
        old.verify_directly_issued_by(signer)
        names = old.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        (_,) = names.get_values_for_type(x509.UniformResourceIdentifier)
    except InvalidSignature, ValueError, TypeError, x509.ExtensionNotFound:
        raise ConfigError(
            "expected the certificate of a node or client that this CA issued", where=str(cert_file)
        ) from None
    certificate = renewed(authority, old, now, days)
    with replacing(cert_file) as file:
        record(certificate)
        file.write(certificate.public_bytes(serialization.Encoding.PEM))
    return certificate


def _is_ca(certificate: x509.Certificate) -> bool:
    return any(isinstance(it.value, x509.BasicConstraints) and it.value.ca for it in certificate.extensions)


def _read(cert_file: Path) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(read_pem(cert_file))
    except ValueError:
        raise ConfigError("expected a PEM certificate", where=str(cert_file)) from None


def load_authority(cert_file: Path, key_file: Path) -> Authority:
    """Load an existing CA. Raises `ConfigError`."""
    try:
        certificate = x509.load_pem_x509_certificate(read_pem(cert_file))
        key = serialization.load_pem_private_key(read_pem(key_file), password=None)
    except OSError as error:
        why = f"{error.filename}: {(error.strerror or '').lower()}"
        raise ConfigError(f"cannot read the CA: {why}; --dir sets its directory") from None
    except (ValueError, TypeError) as error:
        raise ConfigError(f"cannot read the CA: {error}", where=str(cert_file.parent)) from None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise ConfigError("expected the private key of the CA certificate, got another key", where=str(key_file))
    return Authority(certificate, key)


def write(
    certificate: x509.Certificate,
    key: ec.EllipticCurvePrivateKey,
    cert_file: Path,
    key_file: Path,
    record: Record = lambda _: None,
) -> None:
    """Write both as PEM, the key with owner-only access. Raises `OSError`; never overwrites (`FileExistsError`).

    The certificate is `KEY_FILE.pending` until the end. So a key beside that file is from a run that was killed.
    """
    pending = Path(f"{key_file}.pending")
    was_killed = pending.exists()
    _require_absent(cert_file, *(() if was_killed else (key_file,)))
    with ExitStack() as undo, replacing(cert_file, part=pending) as file:
        _require_absent(cert_file)  # another command may have finished meanwhile
        if was_killed:
            key_file.unlink(missing_ok=True)
        with creating(key_file, OWNER_ONLY) as opened:
            opened.write(key_pem(key))
        undo.callback(_remove_unused, key_file, cert_file)
        record(certificate)
        file.write(certificate.public_bytes(serialization.Encoding.PEM))


def _remove_unused(key_file: Path, cert_file: Path) -> None:
    """A key without its certificate would block the next attempt."""
    if not cert_file.exists():
        key_file.unlink()


def _require_absent(*files: Path) -> None:
    for file in filter(os.path.lexists, files):
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(file))
