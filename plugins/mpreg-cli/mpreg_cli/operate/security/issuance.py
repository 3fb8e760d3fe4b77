"""Creates a CA's directory and issues certificates from it, for `mpreg tls` and `mpreg init`."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from mpreg_cli.operate.security.authority import load_authority, write
from mpreg_cli.operate.security.ca_defaults import CA_CERT, CA_KEY, ISSUER
from mpreg_cli.operate.security.revocation import note, write_revoked
from mpreg_cli.program.exits import fail, say
from mpreg_core import ConfigError
from mpreg_core.durable_files import OWNER_ONLY, replacing
from mpreg_node.security.authority import (
    Authority,
    allowing_intermediate,
    certificate_pem,
    create_authority,
    create_intermediate,
    issue,
    key_pem,
)


def write_authority(directory: Path, federation: str, days: int) -> None:
    """Write a new CA and its empty CRL. Raises `OSError`."""
    now = datetime.now(UTC)
    authority = create_authority(federation, now, days)
    files = directory / CA_CERT, directory / CA_KEY
    write(authority.certificate, authority.key, *files, lambda _: write_revoked(authority, directory, [], now))


def ensure_issuer(directory: Path, *copies: Path) -> Path:
    """Return the file with the hubs' intermediate CA and its key, and create it if it is missing.

    The root's certificate may then change to allow for it, and its `copies` with it. Raises `ConfigError`, `OSError`.
    """
    if not (directory / ISSUER).exists():
        root = signing_authority(directory, 0)
        if (certificate := allowing_intermediate(root)) != root.certificate:
            old = (directory / CA_CERT).read_bytes()
            for path in (*(it for it in copies if it.exists() and it.read_bytes() == old), directory / CA_CERT):
                with replacing(path) as file:
                    file.write(certificate_pem(certificate))
            say(f"{directory / CA_CERT} has changed for the intermediate CA: give it to Go programs such as Prometheus")
        issuer = create_intermediate(root, datetime.now(UTC))
        with replacing(directory / ISSUER, OWNER_ONLY, mode_max=OWNER_ONLY) as file:
            file.write(certificate_pem(issuer.certificate) + key_pem(issuer.key))
    return directory / ISSUER


def signing_authority(directory: Path, days: float) -> Authority:
    """Load the CA that is to sign for so many days. If it cannot sign, end the program."""
    try:
        authority = load_authority(directory / CA_CERT, directory / CA_KEY)
    except ConfigError as error:
        fail(str(error))
    now = datetime.now(UTC)
    if authority.ends <= now:
        fail(f"the CA in {directory} has expired: create another one with `mpreg tls ca create`")
    if authority.ends < now + timedelta(days=days):
        say(f"the CA in {directory} expires on {authority.ends:%Y-%m-%d}, and the certificates with it")
    return authority


def issue_files(authority: Authority, directory: Path, uri: str, hosts: Sequence[str], days: float, file: Path) -> None:
    """Write a certificate and its `.key` file, and record it in the CA's `directory`. Raises `OSError`."""
    certificate, key = issue(authority, uri, datetime.now(UTC), days, hosts)
    write(certificate, key, file, file.with_suffix(".key"), partial(note, directory))
