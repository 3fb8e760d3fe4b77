"""`mpreg token`: bearer tokens, signed with the secret of a configuration. No node is asked."""

from typing import Annotated

import typer

from mpreg_cli.common.options import ConfigOption, SetsOption
from mpreg_cli.program.exits import REFUSED, fail
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import VerbCommand

app = group(
    "Issue bearer tokens, signed with a configuration's secret. Works offline.",
    "mpreg token issue --role operator --subject ops --config hub.yaml",
)

SUBJECT_CHARS_MAX = 200


@app.callback()
def main() -> None:
    """Here so that `issue` stays a command of its own."""


@app.command("issue", cls=VerbCommand)
def issue(
    role: Annotated[
        str,
        typer.Option(
            metavar="ROLE",
            help="viewer, operator or admin, or a role or a name for one in security.authorization.",
            show_default=False,
        ),
    ],
    subject: Annotated[str, typer.Option(metavar="NAME", help="The token's subject (`sub` claim).")] = "mpreg-cli",
    expires_in: Annotated[
        int | None,
        typer.Option(
            metavar="SECONDS", min=1, help="Default: security.authentication.token_expiry.", show_default=False
        ),
    ] = None,
    config: ConfigOption = None,
    sets: SetsOption = None,
) -> None:
    """Print a token for MPREG_TOKEN, a client or Prometheus. Exit code 78: the configuration has no secret.

    Example: mpreg token issue --role operator --subject ops --config hub.yaml
    """
    import time

    from mpreg_cli.operate.security.config_in_force import load_in_force
    from mpreg_core import ConfigError
    from mpreg_node import tokens_of

    if not 0 < len(subject) <= SUBJECT_CHARS_MAX or not subject.isprintable():
        raise typer.BadParameter(f"expected 1 to {SUBJECT_CHARS_MAX} printable characters", param_hint="--subject")
    try:
        settings = load_in_force(config, sets=sets or ())
    except ConfigError as error:
        fail(str(error), REFUSED)
    tokens, authentication = tokens_of(settings), settings.security.authentication
    if tokens is None or authentication is None:
        fail("expected security.authentication with method jwt and a secret_key in the configuration", REFUSED)
    if role not in tokens.names:
        raise typer.BadParameter(f"expected one of {', '.join(tokens.names)}, got {role!r}", param_hint="--role")
    print(tokens.issue(subject, role, int(time.time()), expires_in or round(authentication.token_expiry)))
