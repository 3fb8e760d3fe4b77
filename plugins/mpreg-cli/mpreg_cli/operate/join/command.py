"""`mpreg join`: writes the directory of a new hub, as `mpreg init` would have."""

import re
from pathlib import Path
from shlex import quote
from typing import Annotated

import typer

from mpreg_cli.program.exits import fail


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

    Example: mpreg join https://10.0.1.1:8080 --token TOKEN --root sha256:HASH
    """
    from cryptography.hazmat.primitives.asymmetric import ec

    from mpreg_cli.operate.init.output import CONFIG, new_directory, write_joined
    from mpreg_cli.operate.join.pinned_hub import PinnedHub
    from mpreg_core import StorageError, is_id

    if not re.fullmatch(r"sha256:[0-9a-f]{64}", root):
        raise typer.BadParameter("expected sha256: and 64 hex digits; copy the whole line", param_hint="--root")
    if zone and not is_id(zone):
        raise typer.BadParameter(f"expected letters, digits, '.', '_' or '-', got {zone!r:.80}", param_hint="--zone")
    hub, key = PinnedHub(url, root), ec.generate_private_key(ec.SECP256R1())
    try:
        if out.exists() and any(out.iterdir()):
            fail(f"expected a new or empty directory, but {out} has files: move it away, or choose another --out")
        with new_directory(out.resolve()) as directory:  # first, so that a wrong path does not spend the token
            admitted = hub.join(token, key.public_key(), host)
            write_joined(directory, admitted, key, zone)
    except OSError as error:
        fail(f"cannot write to {out}: {(error.strerror or '').lower()}")
    except StorageError as error:
        fail(str(error))
    print(f"This host is {admitted.config['node']['id']}, at {admitted.host}. Start it:\n")
    print(f"  mpreg run --config {quote(str(out / CONFIG))}")
