"""The operator's copy of the shared secrets. `mpreg init` gives them to new hosts, and `mpreg token issue` reads it."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import yaml

from mpreg_cli.operate.security.ca_defaults import CONFIG
from mpreg_cli.program.exits import REFUSED, fail
from mpreg_cli.program.files import write_atomically
from mpreg_core import ConfigError
from mpreg_core.durable_files import OWNER_ONLY
from mpreg_core.text_files import decode_text
from mpreg_node.config.yaml import read_file
from mpreg_node.security.record import RingName

COMMENT = "The secrets that all nodes share. `mpreg security` updates this file when it rotates one."


def read_secrets(file: Path, federation: str) -> dict[str, Any]:
    """Return the file's contents, or those of a new one. End the program if it is another kind of file."""
    try:
        data: Any = read_file(file)[0] if file.exists() else None
    except ConfigError as error:
        fail(str(error), REFUSED)
    match data:
        case None:
            return {"federation": {"name": federation}, "security": {}}
        case {"federation": {"name": name}, "security": dict(security), **others} if not others:
            if name != federation:
                fail(f"{file}: expected the secrets of {federation!r}, got those of {name!r}", REFUSED)
            if isinstance(security.get("authentication", {}), dict):
                return dict(data)
    fail(f"{file}: expected only the sections federation and security: name a secrets.yaml, or a new file", REFUSED)


def save_secret(file: Path, data: dict[str, Any], ring: RingName, secret: str, claims: Mapping[str, str]) -> None:
    """Write the result of `read_secrets` with a new secret. On failure, end the program.

    If the file has one old secret, only that is replaced, so comments stay. `claims` are for a file without tokens.
    """
    security = data["security"]
    if ring == "gossip_keys":
        old, security["gossip_keys"] = security.get("gossip_keys"), [secret]
    else:
        tokens = security.setdefault("authentication", {"method": "jwt", **claims})
        old, tokens["secret_key"] = [tokens.get("secret_key")], secret
    text = f"# {COMMENT}\n{yaml.safe_dump(data, sort_keys=False)}"
    match old:
        case [str(only)] if (written := decode_text(file.read_bytes())).count(only) == 1:
            text = written.replace(only, secret)
    write_atomically(file, text.splitlines(), "new secret", lambda _: None, OWNER_ONLY)


def outdated_hosts(out: Path, ring: RingName, secret: str) -> dict[Path, str]:
    """Return each configuration in a directory of `mpreg init` that has one other secret, with this one in its place.

    A node ignores that secret while any disk of the federation has the rotation. After that, it would be valid again.
    """
    found = {}
    for file in sorted(out.glob(f"[!.]*/{CONFIG}")):
        with suppress(ConfigError, OSError):
            match ring, read_file(file)[0]:
                case ("gossip_keys", {"security": {"gossip_keys": [str(old)]}}) | (
                    "token_secrets",
                    {"security": {"authentication": {"secret_key": str(old)}}},
                ) if old != secret and "${" not in old and (text := decode_text(file.read_bytes())).count(old) == 1:
                    found[file] = text.replace(old, secret)
    return found
