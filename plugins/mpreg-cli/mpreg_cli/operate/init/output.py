"""The output directory of `mpreg init`, which is also its only record of earlier runs.

    ca/    the CA, as `mpreg tls` keeps it, and `secrets.yaml` with the keys that all nodes share
    ID/    all that one machine needs: `node.yaml`, `node.pem`, `node.key`, `ca.pem` and `revoked.pem`

The CA and the global hubs also have `issuer.pem`, the intermediate CA. `mpreg join` writes one machine's directory.

`new_directory` writes each, so an interrupted run can be repeated. Functions raise `OSError` and `ConfigError`.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml
from cryptography.hazmat.primitives.asymmetric import ec

from mpreg_cli.operate.init.directory import new_directory
from mpreg_cli.operate.init.layout import DATA, Machine, beside_config, on_host
from mpreg_cli.operate.security.ca_defaults import CA, CA_CERT, CA_DAYS, CERT_DAYS, CONFIG, ISSUER, SECRETS
from mpreg_cli.operate.security.issuance import ensure_issuer, issue_files, write_authority
from mpreg_cli.operate.security.keys import new_key
from mpreg_cli.operate.security.revocation import REVOKED
from mpreg_cli.operate.security.secrets_file import COMMENT
from mpreg_core import ConfigError, node_uri
from mpreg_core.durable_files import ANYBODY, OWNER_ONLY, creating
from mpreg_core.ids import ZONE
from mpreg_node.config.endpoints import canonical_host
from mpreg_node.config.load import read_config
from mpreg_node.config.model import NodeSection
from mpreg_node.config.yaml import read_file
from mpreg_node.security import secret_files
from mpreg_node.security.authority import Authority, hub_hosts, key_pem
from mpreg_node.security.joining import Admitted

CERT, KEY = "node.pem", "node.key"
TLS_FILES = {"cert_file": CERT, "key_file": KEY, "ca_file": CA_CERT, "crl_file": REVOKED}
TOKEN_FILES = {"keys_file": "token-keys.json", "revoked_file": "revoked-tokens.txt"}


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
        machines.append(Machine(node.id, canonical_host(host), node.region, node.tags.get(ZONE, ""), engine))
    return machines


def write_ca(out: Path, federation: str) -> None:
    """Write a new CA and new shared keys."""
    security = {"gossip_keys": [new_key()], "authentication": {"method": "jwt", "secret_key": new_key()}}
    with new_directory(out / CA) as directory:
        write_authority(directory, federation, CA_DAYS)
        ensure_issuer(directory)
        _write_secret(directory / SECRETS, COMMENT, {"federation": {"name": federation}, "security": security})


def read_security(out: Path) -> dict[str, Any]:
    """Return the section `security` of a new machine. Variables in it stay as they are written."""
    data, _ = read_file(out / CA / SECRETS)
    shared = data.get("security") if isinstance(data, dict) else None
    if not isinstance(shared, dict) or not (shared.get("gossip_keys") and shared.get("authentication")):
        expected = "expected security.gossip_keys and security.authentication"
        raise ConfigError(f"{expected}: copy them from a node's configuration", where=str(out / CA / SECRETS))
    return shared | {"tls_enabled": True} | {key: beside_config(name) for key, name in TLS_FILES.items()}


def write_machine(
    out: Path, authority: Authority, machine: Machine, config: Mapping[str, Any], days: float = CERT_DAYS
) -> None:
    """Write the directory of one machine, with a certificate for so many days."""
    copied = [CA_CERT, REVOKED]
    if machine.tier == "global" and (out / CA / ISSUER).exists():
        copied.append(ISSUER)
        config = {**config, "security": config["security"] | {"issuer_file": beside_config(ISSUER)}}
    with new_directory(out / machine.id) as directory:
        _write_node(directory, machine.host, config, {name: (out / CA / name).read_bytes() for name in copied})
        uri = node_uri(authority.federation, machine.id, machine.tier)
        issue_files(authority, out / CA, uri, hub_hosts(machine.id, machine.host), days, directory / CERT)


def write_joined(directory: Path, admitted: Admitted, key: ec.EllipticCurvePrivateKey, zone: str) -> None:
    """Fill the directory of a host that a hub has admitted. Raises `StorageError`, too."""
    config, files = on_host(admitted.config, admitted.host, zone, admitted.dns_allow), {}
    security = config["security"] = config.get("security", {}) | {"tls_enabled": True}
    contents = admitted.files | {"key_file": key_pem(key)}
    for section, names in ((security, TLS_FILES), (security.get("authentication", {}), TOKEN_FILES)):
        for setting, name in names.items():
            if setting in contents:
                section[setting], files[name] = beside_config(name), contents[setting]
    _write_node(directory, admitted.host, config, files)
    node = NodeSection(id=config["node"]["id"], data_dir=str(directory / DATA))
    secret_files.store(node, secret_files.RECORD, admitted.record)


def _write_node(directory: Path, host: str, config: Mapping[str, Any], files: Mapping[str, bytes]) -> None:
    for name, content in files.items():
        with creating(directory / name, OWNER_ONLY if name in (KEY, ISSUER) else ANYBODY) as file:
            file.write(content)
    _write_secret(directory / CONFIG, f"The node on {host}. This file has secrets.", config)


def _write_secret(file: Path, comment: str, data: Mapping[str, object]) -> None:
    with creating(file, OWNER_ONLY) as opened:
        opened.write(f"# {comment}\n{yaml.safe_dump(data, sort_keys=False)}".encode())
