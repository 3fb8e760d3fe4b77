"""`mpreg init`: the configurations, certificates and keys of a whole federation. It contacts no node."""

from collections.abc import Sequence
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.operate.security.ca_defaults import CA, CA_KEY, CONFIG, ISSUER
from mpreg_cli.program.exits import fail, say
from mpreg_cli.program.files import read_record

if TYPE_CHECKING:
    from mpreg_cli.operate.init.layout import Machine


def command(
    file: Annotated[str, typer.Argument(metavar="FILE", help="A YAML file with the hosts of each region.")],
    out: Annotated[Path, typer.Option(metavar="DIR", help="Write to this directory.")] = Path("federation"),
) -> None:
    """Write each machine's configuration, certificate and keys, for a federation that survives the loss of a region.

    FILE lists three regions or more: `regions: {us: [10.0.1.1], eu: [10.0.2.1], ap: [10.0.3.1]}`. The hosts of a region
    become its global hub, its regional hub, a standby (with four hosts or more), and local hubs. To add a host, list it
    and run this again. Nothing is overwritten. The directory `operator` gets an environment file for commands and
    clients, and a configuration for Prometheus.

    Example: mpreg init hosts.yaml --out federation
    """
    from mpreg_core import ConfigError

    try:
        added, has_operator_files = _write(file, out)
    except ConfigError as error:
        fail(str(error))
    except OSError as error:
        fail(f"cannot write to {out}: {error.filename2 or error.filename or out}: {(error.strerror or '').lower()}")
    if added:
        _print_steps(added, out)
    elif has_operator_files:
        _print_operator_steps(out)
    else:
        say(f"nothing to add: each host of {file} has its directory in {out}")


def _write(file: str, out: Path) -> tuple[list[Machine], bool]:
    """Write what is missing in `out`. Return the new machines, and whether the operator has new files."""
    from mpreg_cli.operate.init import output
    from mpreg_cli.operate.init.directory import WHOLE, finish, is_unused
    from mpreg_cli.operate.init.inventory import DAY_S, Inventory, check_inventory
    from mpreg_cli.operate.init.layout import assign, check_written, configuration
    from mpreg_cli.operate.init.operator import OPERATOR, write_operator
    from mpreg_cli.operate.security.issuance import signing_authority

    for left in out.glob(f"*/{WHOLE}"):
        finish(left.parent)
    written, ca = output.read_machines(out), out / CA
    inventory = read_record(file, Inventory, lambda it: list(check_inventory(it)) or check_written(it, written))
    has_run = written or (ca.exists() and not is_unused(out / OPERATOR))
    if not has_run and is_unused(ca):
        if not all(inventory.federation.split(".")):
            got = f"expected a name without '..' or a final '.', got {inventory.federation!r}"
            why = "Go programs such as Prometheus cannot parse its certificates"
            say(f"warning: {file}: federation: {got}: {why}; to use them, rename it and choose another --out")
        output.write_ca(out, inventory.federation)
    if not (ca / CA_KEY).exists():
        fail(f"expected the CA of the earlier run, but {ca / CA_KEY} is missing: put it back, or choose another --out")
    days = inventory.certificate_lifetime / DAY_S
    authority, security = signing_authority(ca, days), output.read_security(out)
    if authority.federation != inventory.federation:
        got = f"expected {authority.federation!r}, as in {out}, got {inventory.federation!r}"
        fail(f"{file}: federation: {got}; for a new federation, choose another --out")
    added = assign(inventory, written)
    for machine in added:
        config = configuration(machine, [*written, *added], inventory)
        output.write_machine(out, authority, machine, config | {"security": security}, days)
    hubs = [it.host for it in (*written, *added) if it.role == "global"]
    return added, write_operator(out, ca, authority, hubs or [it.host for it in written])


def _print_operator_steps(out: Path) -> None:
    from mpreg_cli.operate.init.operator import ENV, OPERATOR, PROMETHEUS

    directory = quote(str(out / OPERATOR))
    print(f"""Check and monitor the running federation:

  . {directory}/{ENV}
  mpreg doctor
  prometheus --config.file {directory}/{PROMETHEUS}""")


def _print_steps(added: Sequence[Machine], out: Path) -> None:
    from mpreg_cli.operate.init.operator import OPERATOR

    root, width = quote(str(out)), max(len(it.host) for it in added)
    print("Copy each directory to its host, to any path. Start the nodes there, in any order:\n")
    for machine in added:
        print(f"  {machine.host:{width}}  mpreg run --config {root}/{machine.id}/{CONFIG}")
    if (out / OPERATOR).exists():
        print()
        _print_operator_steps(out)
    print(f"\nKeep {root} secret. No node needs {root}/{CA}/{CA_KEY}, so keep that offline.")
    if (out / CA / ISSUER).exists():
        print("The nodes renew their certificates and take backups. To add a host later, run `mpreg invite`.")
    else:
        print(f"To have the nodes renew their certificates, run: mpreg security enable-renewal --dir {root}/{CA}")
