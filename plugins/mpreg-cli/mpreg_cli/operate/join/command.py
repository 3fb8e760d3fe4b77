"""`mpreg join`: writes the directory of a new hub, as `mpreg init` would have."""

import errno
import os
import re
import secrets
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Annotated

import typer

from mpreg_cli.operate.security.ca_defaults import CONFIG
from mpreg_cli.program.exits import fail

ATTEMPT_BYTES = 32


def command(
    url: Annotated[str, typer.Argument(metavar="URL", help="The HTTPS API of the hub that made the token.")],
    token: Annotated[str, typer.Option(metavar="TOKEN", help="The join token.", show_default=False)],
    root: Annotated[str, typer.Option(metavar="HASH", help="The hash of the root CA's key.", show_default=False)],
    host: Annotated[
        str,
        typer.Option(
            metavar="HOST",
            help="The name or address at which others reach this host. Default: its address on the route to the hub.",
            show_default=False,
        ),
    ] = "",
    zone: Annotated[str, typer.Option(metavar="NAME", help="Its availability zone.", show_default=False)] = "",
    out: Annotated[Path, typer.Option(metavar="DIR", help="Write to this new directory.")] = Path("mpreg-node"),
) -> None:
    """Join a federation with the line that `mpreg invite` printed. The private key never leaves this host.

    If it is interrupted, run the same line again.

    Example: mpreg join https://10.0.1.1:8080 --token TOKEN --root sha256:HASH
    """
    from cryptography.hazmat.primitives.asymmetric import ec

    from mpreg_cli.operate.init.directory import SCRATCH, finish, has_scratch_inside, is_unused, new_directory
    from mpreg_cli.operate.init.output import write_joined
    from mpreg_cli.operate.join.pinned_hub import PinnedHub
    from mpreg_core import StorageError, is_id

    if not re.fullmatch(r"sha256:[0-9a-f]{64}", root):
        raise typer.BadParameter("expected sha256: and 64 hex digits; copy the whole line", param_hint="--root")
    if zone and not is_id(zone):
        raise typer.BadParameter(f"expected letters, digits, '.', '_' or '-', got {zone!r:.80}", param_hint="--zone")
    hub, key = PinnedHub(url, root), ec.generate_private_key(ec.SECP256R1())
    directory = out.resolve()
    attempt = directory.parent / f".{directory.name}.join"
    if not os.path.exists(attempt) and has_scratch_inside(directory):
        attempt = directory / f"{SCRATCH}join"
    is_repeated = os.path.exists(attempt)
    try:
        finish(directory)
        if is_repeated and (directory / CONFIG).exists():  # the earlier run was killed at its very end
            done = "This host has joined"
        elif not is_unused(directory):
            raise OSError(errno.ENOTEMPTY, os.strerror(errno.ENOTEMPTY))
        else:
            with new_directory(directory) as part:
                admitted = hub.join(token, key.public_key(), host, _idempotency_key(attempt))
                write_joined(part, admitted, key, zone)
            done = f"This host is {admitted.config['node']['id']}, at {admitted.host}"
        attempt.unlink()
    except OSError as error:
        if error.errno == errno.ENOTEMPTY:  # also if another join has just filled it
            fail(f"expected a new or empty directory, but {out} has files: move it away, or choose another --out")
        fail(f"cannot write to {out}: {(error.strerror or '').lower()}; mend that, and run the same line again")
    except StorageError as error:
        fail(f"{error}; mend that, and run the same line again")
    finally:
        if not (is_repeated or hub.may_be_admitted):
            with suppress(OSError):
                attempt.unlink()
    print(f"{done}. Start it:\n")
    print(f"  mpreg run --config {quote(str(out / CONFIG))}")


def _idempotency_key(file: Path) -> str:
    """Return the secret with which the hub lets this host use its token again. The file keeps it until the end."""
    from mpreg_core.durable_files import OWNER_ONLY, replacing

    if not file.exists():
        with replacing(file, OWNER_ONLY) as opened:
            opened.write(secrets.token_bytes(ATTEMPT_BYTES))
    return file.read_bytes()[:ATTEMPT_BYTES].hex()
