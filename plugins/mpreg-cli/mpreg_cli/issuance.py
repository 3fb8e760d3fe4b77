"""Creates a CA's directory and issues certificates from it, for `mpreg tls` and `mpreg init`."""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from mpreg_cli.authority import load_authority, write
from mpreg_cli.ca_defaults import CA_CERT, CA_KEY
from mpreg_cli.program.exits import fail, say
from mpreg_cli.revocation import note, write_revoked
from mpreg_core import ConfigError
from mpreg_node.security.authority import Authority, create_authority, issue


def write_authority(directory: Path, federation: str, days: int) -> None:
    """Write a new CA and its empty CRL. Raises `OSError`."""
    now = datetime.now(UTC)
    authority = create_authority(federation, now, days)
    write(authority.certificate, authority.key, directory / CA_CERT, directory / CA_KEY)
    write_revoked(authority, directory, [], now)


def signing_authority(directory: Path, days: int) -> Authority:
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


def issue_files(authority: Authority, directory: Path, uri: str, hosts: Sequence[str], days: int, file: Path) -> None:
    """Write a certificate and its `.key` file, and record it in the CA's `directory`. Raises `OSError`."""
    certificate, key = issue(authority, uri, datetime.now(UTC), days, hosts)
    write(certificate, key, file, file.with_suffix(".key"), partial(note, directory))
