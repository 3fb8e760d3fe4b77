"""`mpreg keys`: the gossip keys that authenticate a federation's nodes. It contacts no node."""

import base64
import secrets
from collections.abc import Sequence
from hashlib import blake2b

from mpreg_cli.common.options import ConfigOption
from mpreg_cli.program.exits import REFUSED, fail
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import VerbCommand

app = group(
    "Generate, rotate and compare the federation's shared encryption keys. Works offline.", "mpreg keys generate"
)

KEY_BYTES = 32

STEPS = (
    "1. On every node, one after another. The new key is accepted:",
    "2. When all have it, on every node. The new key encrypts:",
    "3. When all have done that, on every node. The old key is removed:",
)


@app.command("generate", cls=VerbCommand)
def generate() -> None:
    """Print a new key for the configurations of all nodes.

    Example: mpreg keys generate
    """
    print(_section([new_key()]))


@app.command("rotate", cls=VerbCommand)
def rotate(config: ConfigOption = None) -> None:
    """Print the steps that rotate a key without downtime.

    Example: mpreg keys rotate --config hub.yaml
    """
    old, *others = _keys_of(config)
    if others:
        fail("the configuration has several keys: finish the current rotation before you start another", REFUSED)
    new = new_key()
    for step, keys in zip(STEPS, ([old, new], [new, old], [new]), strict=True):
        print(f"# {step}\n{_section(keys)}")


@app.command("list", cls=VerbCommand)
def show(config: ConfigOption = None) -> None:
    """Print the keys' fingerprints, to compare nodes.

    Example: mpreg keys list --config hub.yaml
    """
    for key in _keys_of(config):
        print(blake2b(base64.b64decode(key), digest_size=8, person=b"mpreg print").hexdigest())


def new_key() -> str:
    """A key as `security.gossip_keys` has it."""
    return base64.b64encode(secrets.token_bytes(KEY_BYTES)).decode()


def _section(keys: Sequence[str]) -> str:
    return "\n".join(("security:", "  gossip_keys:", *(f'    - "{key}"' for key in keys)))


def _keys_of(config: str | None) -> tuple[str, ...]:
    from mpreg_cli.operate.security.config_in_force import load_in_force
    from mpreg_core import ConfigError

    try:
        keys = load_in_force(config).security.gossip_keys
    except ConfigError as error:
        fail(str(error), REFUSED)
    if not keys:
        fail("the configuration has no security.gossip_keys: generate one with `mpreg keys generate`", REFUSED)
    return keys
