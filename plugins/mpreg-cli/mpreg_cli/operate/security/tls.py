"""`mpreg tls`: an authority for a federation, and the certificates of its nodes and clients. No node is asked."""

from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from mpreg_cli.operate.security.auth import load_authorization, require_known
from mpreg_cli.operate.security.ca_defaults import CA_CERT, CA_DAYS, CA_KEY, CERT_DAYS, ISSUER
from mpreg_cli.program.exits import NO, fail, say
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import VerbCommand
from mpreg_core.durable_files import make_folder

app = group(
    "Create a federation's certificates: a CA, then one for each node and client. Works offline.",
    "mpreg tls ca create --federation planet --dir ca",
)
ca = group("Create a certificate authority (CA).", "mpreg tls ca create --federation planet --dir ca")
cert = group("Create, renew and revoke certificates.", "mpreg tls cert create --node hub-1 --dir ca --out hub-1")
app.add_typer(ca, name="ca")
app.add_typer(cert, name="cert")

DAYS_MAX = 36_500

DirOption = Annotated[Path, typer.Option("--dir", metavar="DIR", help="The directory of ca.pem and ca.key.")]
DaysOption = Annotated[int, typer.Option("--days", metavar="DAYS", min=1, max=DAYS_MAX, help="How long it is valid.")]
OutOption = Annotated[Path, typer.Option("--out", metavar="DIR", help="Write NAME.pem and NAME.key to this directory.")]


@ca.callback()
def main() -> None:
    """Here so that `create` stays a command of its own."""


@ca.command("create", cls=VerbCommand)
def create_ca(
    federation: Annotated[str, typer.Option(metavar="NAME", help="The name in federation.name.")] = "mpreg",
    directory: DirOption = Path("."),
    days: DaysOption = CA_DAYS,
) -> None:
    """Write a new CA. Every node needs ca.pem and revoked.pem. Keep ca.key secret.

    Example: mpreg tls ca create --federation planet --dir ca
    """
    from mpreg_cli.operate.security.issuance import write_authority
    from mpreg_cli.operate.security.revocation import REVOKED

    _check_name(federation, "--federation")
    cert_file, key_file = directory / CA_CERT, directory / CA_KEY
    try:
        make_folder(directory)
        write_authority(directory, federation, days)
    except OSError as error:
        fail(f"cannot write {error.filename or directory}: {(error.strerror or '').lower()}")
    print(f"{cert_file}\n{key_file}\n{directory / REVOKED}")


@cert.command("create", cls=VerbCommand)
def create_cert(
    node: Annotated[str | None, typer.Option(metavar="ID", help="The id of a node.", show_default=False)] = None,
    client: Annotated[
        str | None, typer.Option(metavar="NAME", help="The name of a client.", show_default=False)
    ] = None,
    role: Annotated[
        str, typer.Option(metavar="ROLE", help="The client's role: viewer, operator, admin, or one with grants.")
    ] = "operator",
    hub_tier: Annotated[
        str,
        typer.Option(
            metavar="TIER",
            help="The only tier that the node may have: global, regional, local or leaf. Default: any.",
            show_default=False,
        ),
    ] = "",
    hosts: Annotated[
        list[str] | None,
        typer.Option(
            "--host",
            metavar="HOST",
            help="A DNS name or IP address of the node for HTTPS, in addition to its id and localhost.",
            show_default=False,
        ),
    ] = None,
    directory: DirOption = Path("."),
    out: OutOption = Path("."),
    days: DaysOption = CERT_DAYS,
    config: Annotated[
        str | None, typer.Option(metavar="FILE", help="A configuration that must have the role.", show_default=False)
    ] = None,
) -> None:
    """Write a certificate and its key for one node or client.

    Example: mpreg tls cert create --node hub-1 --dir ca --out hub-1
    """
    from mpreg_cli.operate.security.issuance import issue_files, signing_authority
    from mpreg_core import ROLES, TIERS, client_uri, node_uri
    from mpreg_core.names import stored_tier, tier_name

    name = node or client
    if name is None or (node and client):
        raise typer.BadParameter("expected --node ID or --client NAME")
    _check_name(name, "--node" if node else "--client")
    if role not in ROLES:
        _check_role(role, config, is_node=bool(node))
    if hub_tier and (stored_tier(hub_tier) not in TIERS or not node):
        raise typer.BadParameter(
            f"expected one of {', '.join(map(tier_name, TIERS))}, for a node, got {hub_tier!r}", param_hint="--hub-tier"
        )
    authority = signing_authority(directory, days)
    federation = authority.federation
    uri = node_uri(federation, name, stored_tier(hub_tier)) if node else client_uri(federation, name, role)
    cert_file, key_file = out / f"{name}.pem", out / f"{name}.key"
    try:
        make_folder(out)
        names = [*((node, "localhost") if node else ()), *(hosts or ())]
        issue_files(authority, directory, uri, names, days, cert_file)
    except OSError as error:
        advice = f"; to renew it: mpreg tls cert renew {cert_file} --dir {directory}" if cert_file.exists() else ""
        fail(f"cannot write {error.filename or cert_file}: {(error.strerror or '').lower()}{advice}")
    print(f"{cert_file}\n{key_file}")


@cert.command("renew", cls=VerbCommand)
def renew_certs(
    files: Annotated[list[Path], typer.Argument(metavar="FILE", help="Certificates that this CA signed.")],
    directory: DirOption = Path("."),
    days: DaysOption = CERT_DAYS,
) -> None:
    """Renew certificates. Their names and keys stay the same.

    Example: mpreg tls cert renew hub-1/hub-1.pem --dir ca
    """
    from datetime import UTC, datetime

    from mpreg_cli.operate.security.authority import renew
    from mpreg_cli.operate.security.issuance import signing_authority
    from mpreg_cli.operate.security.revocation import check_good, note
    from mpreg_core import ConfigError

    authority, all_done = signing_authority(directory, days), True
    for file in files:
        try:
            check_good(directory, file)
            renew(authority, file, datetime.now(UTC), days, partial(note, directory))
            print(file)
        except (ConfigError, OSError) as error:
            why = error.message if isinstance(error, ConfigError) else (error.strerror or "").lower()
            say(f"mpreg: cannot renew {file}: {why}")
            all_done = False
    if not all_done:
        raise SystemExit(NO)


@cert.command("revoke", cls=VerbCommand)
def revoke_certs(
    node: Annotated[str | None, typer.Option(metavar="ID", help="The id of a node.", show_default=False)] = None,
    client: Annotated[
        str | None, typer.Option(metavar="NAME", help="The name of a client.", show_default=False)
    ] = None,
    directory: DirOption = Path("."),
) -> None:
    """Revoke all certificates of a node or client. Copy revoked.pem to every node, as its security.crl_file.

    Example: mpreg tls cert revoke --node hub-1 --dir ca
    """
    from datetime import UTC, datetime

    from mpreg_cli.operate.security.issuance import signing_authority
    from mpreg_cli.operate.security.revocation import JOINED, REVOKED, revoke
    from mpreg_core import ConfigError, client_uri, node_uri

    if not (node or client) or (node and client):
        raise typer.BadParameter("expected --node ID or --client NAME")
    authority = signing_authority(directory, 0)
    federation = authority.federation
    owner = node_uri(federation, node) if node else client_uri(federation, str(client), "").rstrip("/")
    had_list = (directory / REVOKED).exists()
    try:
        number = revoke(authority, directory, owner, datetime.now(UTC))
    except (ConfigError, OSError) as error:
        fail(str(error))
    if not had_list:
        remedy = "if a node has a list with earlier revocations, copy that one here, and run the command again"
        say(f"mpreg: {directory / REVOKED} was missing, so the new list has only this revocation; {remedy}")
    say(f"revoked {number} certificate{'s' if number > 1 else ''} of {owner}; copy this file to every node:")
    print(directory / REVOKED)
    if node and (directory / ISSUER).exists():
        say(JOINED)


def _check_role(role: str, config: str | None, *, is_node: bool) -> None:
    """Check a role that is not built in. The machine with the CA need not have a node's configuration."""
    from mpreg_core import ROLES

    if is_node:
        raise typer.BadParameter(f"expected --client with a role, got a node with {role!r}", param_hint="--role")
    _check_name(role, "--role")
    if config is not None:
        require_known(role, [*ROLES, *load_authorization(config).roles])
    else:
        say(f"mpreg: {role} is none of {', '.join(ROLES)}, so hubs must have it in security.authorization.roles")


def _check_name(name: str, option: str) -> None:
    from mpreg_core import is_id

    if not is_id(name):
        raise typer.BadParameter(
            f"expected 1 to 63 letters, digits, '.', '_' or '-', got {name[:80]!r}", param_hint=option
        )
