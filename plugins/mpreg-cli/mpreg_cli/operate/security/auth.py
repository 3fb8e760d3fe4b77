"""`mpreg auth`: what the roles of a configuration may do. No node is asked."""

import json
from typing import TYPE_CHECKING, Annotated, Literal

import typer

from mpreg_cli.common.options import ConfigOption, SetsOption
from mpreg_cli.program.exits import DONE, NO, REFUSED, fail
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import OutputOption, VerbCommand, wants_json
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    from mpreg_node import Authorization

app = group(
    "Check what the roles of a configuration may do. Works offline.",
    "mpreg auth check --role blog call pay.refund --config hub.yaml",
)

Verb = Literal[
    "call", "serve", "publish", "subscribe", "read", "write", "lock", "count", "enqueue", "dequeue", "prioritize"
]


@app.callback()
def main() -> None:
    """Here so that `check` stays a command of its own."""


@app.command("check", cls=VerbCommand)
def check(
    verb: Annotated[Verb, typer.Argument(metavar="VERB", help="A verb of a grant, such as call.", show_default=False)],
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="A service, topic, key, lock, counter or queue.", show_default=False)
    ],
    claimed: Annotated[
        list[str],
        typer.Option("--role", metavar="ROLE", help="A role of the caller. Repeat it for more.", show_default=False),
    ],
    config: ConfigOption = None,
    sets: SetsOption = None,
    output: OutputOption = None,
) -> None:
    """Say whether a role may do something, and which grant decides.

    Exit code 0: yes. 1: no, also if the role is not enforced. 78: the configuration is invalid.

    Example: mpreg auth check --role blog call pay.refund --config hub.yaml
    """
    from mpreg_core.names import is_pattern, is_topic

    if (verb == "subscribe" and not is_pattern(name)) or (verb == "publish" and not is_topic(name)):
        raise typer.BadParameter(f"expected a topic of words between dots, got {name!r}", param_hint="NAME")
    if not name or (verb != "subscribe" and not {"*", "#"}.isdisjoint(name.replace("/", ".").split("."))):
        raise typer.BadParameter(f"expected one name without wildcards, got {name!r}", param_hint="NAME")
    authorization = load_authorization(config, sets)
    roles = _roles(authorization, claimed)
    verdict, is_enforced = authorization.decide(roles, verb, name), authorization.is_enforced(roles)
    if authorization.roles.keys().isdisjoint(roles):  # a built-in role takes no grants
        verdict = verdict._replace(verbs=())
    topics = authorization.topics(roles, name) if verb == "subscribe" else None
    if wants_json(output):
        answer = {
            "allowed": verdict.is_allowed,
            "enforced": is_enforced,
            "role": verdict.role or None,
            "grant": verdict.grant and {verdict.grant[0]: verdict.grant[1]},
            "needs": None if verdict.is_allowed else verdict.needed,
            "topics": topics,
        }
        print(json.dumps(answer, indent=2))
    elif not verdict.is_allowed:
        note = "" if is_enforced else "; enforce is false, so this is only logged"
        print(clean(f"no: {verb} {_quoted(name)} needs {verdict.needed}{note}"))
    elif verdict.grant is None:
        print(f"yes: the built-in role {verdict.role} allows it")
    else:
        note = f"; only these topics are granted: {', '.join(topics)}" if topics and topics != (name,) else ""
        grant = f"{verdict.grant[0]}: [{_quoted(verdict.grant[1])}]"
        print(clean(f"yes: the role {verdict.role} has the grant {grant}{note}"))
    raise SystemExit(DONE if verdict.is_allowed else NO)


def _quoted(text: str) -> str:
    return json.dumps(text, ensure_ascii=False)


def load_authorization(config: str | None, sets: list[str] | None = None) -> Authorization:
    """Return the roles of a configuration. Exit the program if it is invalid."""
    from mpreg_core import ConfigError
    from mpreg_node import authorization_of, load_config

    try:
        return authorization_of(load_config(config, sets=sets or ()))
    except ConfigError as error:
        fail(str(error), REFUSED)


def require_known(role: str, known: list[str]) -> None:
    """Raise `typer.BadParameter` unless a role is known."""
    if role not in known:
        message = f"expected one of {', '.join(known)}, got {role!r}; --config names the file with the roles"
        raise typer.BadParameter(message, param_hint="--role")


def _roles(authorization: Authorization, claimed: list[str]) -> tuple[str, ...]:
    """Return the roles of a token with these names. A built-in name that no token may have is a certificate's."""
    from mpreg_core import ROLES, Identity

    for role in claimed:
        require_known(role, sorted({*ROLES, *(authorization.aliases or ()), *authorization.roles}))
    of_token = authorization.roles_of(Identity("", "none", claimed=tuple(claimed), is_token=True))
    return *of_token, *(role for role in claimed if role in ROLES and role not in (authorization.aliases or ()))
