"""The output directory of `mpreg init`, which is also its only record of earlier runs.

    ca/    the CA, as `mpreg tls` keeps it, and `secrets.yaml` with the keys that all nodes share
    ID/    all that one machine needs: `node.yaml`, `node.pem`, `node.key`, `ca.pem` and `revoked.pem`

Each directory appears whole or not at all, so an interrupted run can be repeated. Functions raise `OSError` and
`ConfigError`.
"""

import shutil
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from mpreg_cli.ca_defaults import CA_CERT, CA_DAYS, CERT_DAYS
from mpreg_cli.init.inventory import canonical
from mpreg_cli.init.layout import Machine, beside_config
from mpreg_cli.issuance import issue_files, write_authority
from mpreg_cli.keys import new_key
from mpreg_cli.revocation import REVOKED
from mpreg_core import ConfigError, node_uri
from mpreg_core.durable_files import OWNER_ONLY, creating, make_folder, rename
from mpreg_core.ids import ZONE
from mpreg_node.config.load import read_config
from mpreg_node.config.yaml import read_file
from mpreg_node.security.authority import Authority

CA, SECRETS = "ca", "secrets.yaml"
CONFIG, CERT, KEY = "node.yaml", "node.pem", "node.key"


def read_machines(out: Path) -> list[Machine]:
    """Return the machines of earlier runs. Their configurations may have been edited since."""
    machines = []
    for file in sorted(out.glob(f"[!.]*/{CONFIG}")):
        config, _ = read_config(file, env={})
        node, host = config.node, config.network.advertise_host
        if node.id != file.parent.name or not host:
            expected = f"expected node.id {file.parent.name} and a network.advertise_host"
            raise ConfigError(f"{expected}: restore them, or move the directory out of {out}", where=str(file))
        engine = config.consensus.strategy or "quorum"
        machines.append(Machine(node.id, canonical(host), node.region, node.tags.get(ZONE, ""), engine))
    return machines


def write_ca(out: Path, federation: str) -> None:
    """Write a new CA and new shared keys."""
    security = {"gossip_keys": [new_key()], "authentication": {"method": "jwt", "secret_key": new_key()}}
    with _new_directory(out / CA) as directory:
        write_authority(directory, federation, CA_DAYS)
        comment = "`mpreg init` gives new machines this section `security`. Update it when you rotate a key."
        _write_secret(directory / SECRETS, comment, {"federation": {"name": federation}, "security": security})


def read_security(out: Path) -> dict[str, Any]:
    """Return the section `security` of a new machine. Variables in it stay as they are written."""
    data, _ = read_file(out / CA / SECRETS)
    shared = data.get("security") if isinstance(data, dict) else None
    if not isinstance(shared, dict) or not (shared.get("gossip_keys") and shared.get("authentication")):
        expected = "expected security.gossip_keys and security.authentication"
        raise ConfigError(f"{expected}: copy them from a node's configuration", where=str(out / CA / SECRETS))
    files = {"cert_file": CERT, "key_file": KEY, "ca_file": CA_CERT, "crl_file": REVOKED}
    return shared | {"tls_enabled": True} | {key: beside_config(name) for key, name in files.items()}


def write_machine(out: Path, authority: Authority, machine: Machine, config: Mapping[str, object]) -> None:
    """Write the directory of one machine."""
    with _new_directory(out / machine.id) as directory:
        for name in (CA_CERT, REVOKED):
            with creating(directory / name) as copy:
                copy.write((out / CA / name).read_bytes())
        _write_secret(directory / CONFIG, f"The node on {machine.host}. This file has secrets.", config)
        uri = node_uri(authority.federation, machine.id, machine.tier)
        hosts = list(dict.fromkeys((machine.id, machine.host, "localhost", "127.0.0.1")))
        issue_files(authority, out / CA, uri, hosts, CERT_DAYS, directory / CERT)


@contextmanager
def _new_directory(path: Path) -> Iterator[Path]:
    """Yield an owner-only directory, and then rename it to `path`. That fails if `path` has any contents."""
    make_folder(path.parent, 0o700)
    part = Path(tempfile.mkdtemp(prefix=f".{path.name}.", dir=path.parent))
    try:
        yield part
        rename(part, path)
    finally:
        shutil.rmtree(part, ignore_errors=True)


def _write_secret(file: Path, comment: str, data: Mapping[str, object]) -> None:
    with creating(file, OWNER_ONLY) as opened:
        opened.write(f"# {comment}\n{yaml.safe_dump(data, sort_keys=False)}".encode())
