"""`mpreg security`: changes that are made once, at any node, and that all nodes follow."""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from urllib.parse import urlsplit

import typer

from mpreg_cli.common.http import Answer, NodeHttp
from mpreg_cli.common.options import API_URL, TIMEOUT_S_MAX, ApiOption, TokenOption
from mpreg_cli.common.output import Asked
from mpreg_cli.common.poll import show
from mpreg_cli.common.render import Rows
from mpreg_cli.operate.security.ca_defaults import CA, CA_CERT, SECRETS
from mpreg_cli.operate.security.tls import DirOption
from mpreg_cli.program.exits import NO, REFUSED, fail, say
from mpreg_cli.program.groups import group
from mpreg_cli.program.options import OutputOption, VerbCommand
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    from collections.abc import Callable

    from rich.console import RenderableType

    from mpreg_node.security.record import RingName

app = group(
    "Revoke, set roles and rotate secrets at all nodes. Exit code 1: a node has not followed yet.",
    "mpreg security revoke --subject ann",
)

PATH = "/admin/security"
ROTATES = {"gossip_keys": "rotate-gossip-key", "token_secrets": "rotate-token-secret"}
OVERLAP_S_MAX = 31_536_000

SecretsArgument = Annotated[
    Path,
    typer.Argument(
        metavar="FILE",
        help="Your copy of the secrets, which is updated or created. Or the directory of `mpreg init`: its "
        "ca/secrets.yaml and its hosts' configurations are updated.",
        show_default=False,
    ),
]


@app.command("status", cls=VerbCommand)
def status(api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None) -> None:
    """List the nodes whose keys, roles or revocations differ from those of most nodes.

    Example: mpreg security status
    """
    _report(lambda node: _call(node, "GET", ""), Asked(api, token, output))


@app.command("revoke", cls=VerbCommand)
def revoke(
    subject: Annotated[
        str, typer.Option(metavar="NAME", help="All tokens and certificates of a name, also future ones.")
    ] = "",
    jti: Annotated[str, typer.Option(metavar="ID", help="One token, by its `jti` claim.")] = "",
    client: Annotated[str, typer.Option(metavar="NAME", help="The certificates that a client has by now.")] = "",
    node: Annotated[
        str, typer.Option(metavar="ID", help="The certificates that a node has by now. It is removed from its pools.")
    ] = "",
    undo: Annotated[bool, typer.Option("--undo", help="Lift the revocation of a --subject or a --jti.")] = False,
    force: Annotated[
        bool, typer.Option("--force", help="Revoke even yourself, an unknown node, or a hub that nodes depend on.")
    ] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Revoke tokens or certificates. Their connections close within seconds.

    Example: mpreg security revoke --subject ann
    """
    given = [it for it in {"subject": subject, "jti": jti, "client": client, "node": node}.items() if it[1]]
    if len(given) != 1:
        raise typer.BadParameter(f"expected one of --subject, --jti, --client and --node, got {len(given)}")
    ((kind, name),) = given
    if name.startswith("eyJ") and name.count(".") == 2:
        raise typer.BadParameter("expected a claim of the token, got the whole token", param_hint=f"--{kind}")
    if name != name.strip() or not name.isprintable():
        raise typer.BadParameter(
            f"expected no invisible characters or outer spaces, got {name!a}", param_hint=f"--{kind}"
        )
    body = {"kind": kind, "name": name, "undo": undo, "force": force}
    _report(lambda reached: _call(reached, "POST", "/revocations", body), Asked(api, token, output))


@app.command("set-roles", cls=VerbCommand)
def set_roles(
    file: Annotated[
        str | None,
        typer.Argument(metavar="FILE", help="A configuration with security.authorization.", show_default=False),
    ] = None,
    reset: Annotated[bool, typer.Option("--reset", help="Let each node's own file count again.")] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Replace the section security.authorization of all nodes. Exit code 78: the file is invalid.

    Example: mpreg security set-roles roles.yaml
    """
    if bool(file) == reset:
        raise typer.BadParameter("expected either FILE or --reset")
    body = {"authorization": _read_roles(file) if file else None}
    _report(lambda node: _call(node, "PUT", "/roles", body), Asked(api, token, output))


@app.command("rotate-gossip-key", cls=VerbCommand)
def rotate_gossip_key(
    file: SecretsArgument, api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None
) -> None:
    """Give all nodes a new gossip key, and remove the old one. After an interruption, run it again.

    Example: mpreg security rotate-gossip-key federation
    """
    _report(lambda node: _rotate(node, "gossip_keys", file, 0), Asked(api, token, output))


@app.command("rotate-token-secret", cls=VerbCommand)
def rotate_token_secret(
    file: SecretsArgument,
    overlap: Annotated[
        str, typer.Option(metavar="TIME", help="How long the old tokens stay valid. 0 if the secret was stolen.")
    ] = "24h",
    api: ApiOption = API_URL,
    token: TokenOption = "",
    output: OutputOption = None,
) -> None:
    """Give all nodes a new token secret. Then issue new tokens with your copy. After an interruption, run it again.

    Example: mpreg security rotate-token-secret federation --overlap 2h
    """
    from mpreg_node.config.quantities import parse_quantity

    overlap_s = parse_quantity(overlap, "seconds")
    if overlap_s is None or not 0 <= overlap_s <= OVERLAP_S_MAX:
        raise typer.BadParameter(f"expected a time from 0 to 365d, such as 2h, got {overlap!r}", param_hint="--overlap")
    _report(lambda node: _rotate(node, "token_secrets", file, overlap_s), Asked(api, token, output))


@app.command("enable-renewal", cls=VerbCommand)
def enable_renewal(
    directory: DirOption = Path("."), api: ApiOption = API_URL, token: TokenOption = "", output: OutputOption = None
) -> None:
    """Give the global hubs an intermediate CA, so that nodes renew their certificates and hosts can join.

    --api must name a global hub. The key of the root stays on this machine.

    Example: mpreg security enable-renewal --dir federation/ca
    """

    def send(node: NodeHttp) -> Answer:
        _require_privacy(node)
        return _call(node, "PUT", "/issuer", {"pem": _read_issuer(directory)})

    _report(send, Asked(api, token, output))


def _read_issuer(directory: Path) -> str:
    """If the root's certificate changes, so does the copy that `mpreg init` gave the operator."""
    from mpreg_cli.operate.init.operator import OPERATOR
    from mpreg_cli.operate.security.authority import read_pem
    from mpreg_cli.operate.security.issuance import ensure_issuer
    from mpreg_core import ConfigError

    try:
        return read_pem(ensure_issuer(directory, directory.resolve().parent / OPERATOR / CA_CERT)).decode()
    except ConfigError as error:
        fail(str(error))
    except OSError as error:
        fail(f"cannot use {error.filename or directory}: {(error.strerror or '').lower()}")


def _read_roles(file: str) -> object:
    from mpreg_core import ConfigError
    from mpreg_node.config.load import read_config
    from mpreg_node.config.problems import ToleratedProblem

    try:  # the node checks the roles against its own authentication
        config, problems = read_config(file, sets=["security.authentication.method=jwt"])
    except ConfigError as error:
        fail(str(error), REFUSED)
    found = [it for it in (*problems, *config.warnings) if _concerns_roles(it.path)]
    if errors := [it for it in found if it in problems or isinstance(it, ToleratedProblem)]:
        fail("\n".join(map(str, errors)), REFUSED)
    for warning in found:
        say(f"warning: {warning}")
    if config.security.authorization is None:
        fail(f"{file}: expected the section security.authorization, as in a node's configuration, got none", REFUSED)
    return config.security.authorization.written()


def _concerns_roles(path: str) -> bool:
    """True for a key of the section, and for an unknown key above it, which may be wrongly indented."""
    from mpreg_node.config.model import SECTIONS, SecuritySection

    section, key, *_ = *re.split(r"[.\[]", path), ""
    if section == "security":
        return key == "authorization" or key not in SecuritySection.__struct_fields__
    return bool(section) and section not in SECTIONS


def _rotate(node: NodeHttp, ring: RingName, path: Path, overlap_s: float) -> Answer:
    """The new secret is saved before any node depends on it."""
    from mpreg_cli.operate.security.secrets_file import outdated_hosts, read_secrets, save_secret

    _require_privacy(node)
    file = path / CA / SECRETS if (path / CA / SECRETS).is_file() else path
    saved = read_secrets(file, node.get("/api/status")["node"]["federation"])
    begun = _call(node, "POST", "/rotation", {"secrets": ring})
    save_secret(file, saved, ring, begun["secret"], begun["claims"])
    progress = _call(
        node, "POST", "/rotation/finish", {"secrets": ring, "fingerprint": begun["fingerprint"], "overlap": overlap_s}
    )
    if progress["finished"] and file.parts[-2:] == (CA, SECRETS):
        outdated = outdated_hosts(out := file.parent.parent, ring, begun["secret"])
        if file != path:
            _replace_all(outdated)
        elif outdated:
            risk = "it is valid again if all nodes lose their disks; to update them too, rotate with that directory"
            say(f"mpreg: the hosts' configurations in {out.resolve()} keep an old secret, and {risk}")
    return progress


def _replace_all(texts: Mapping[Path, str]) -> None:
    from mpreg_core.durable_files import replacing

    for file, text in texts.items():
        try:
            with replacing(file) as opened:
                opened.write(text.encode())
        except OSError as error:
            fail(f"the nodes have the new secret, but {file} cannot be written: {error.strerror}; copy it by hand")


def _require_privacy(node: NodeHttp) -> None:
    from mpreg_core.names import is_loopback

    url = urlsplit(node.url)
    if url.scheme != "https" and not is_loopback(url.hostname or ""):
        fail(f"expected HTTPS for a secret, got {node.url}: turn it on, or run this on the node's host with 127.0.0.1")


def _call(node: NodeHttp, method: str, path: str, body: Answer = None) -> Answer:
    return node.call(method, PATH + path, body=body, timeout_s=TIMEOUT_S_MAX)


def _report(change: Callable[[NodeHttp], Answer], asked: Asked) -> None:
    progress = show(change, _draw, asked)
    for ring in progress["rotating"]:
        say(
            f"mpreg: a rotation is not finished, so the old secret is valid: run `mpreg security {ROTATES[ring]}` again"
        )
    if waiting := [it for it in progress["nodes"] if it["state"] != "followed"]:
        advice = "a node that is away follows as it rejoins; `mpreg security status` shows that"
        if not progress["finished"]:
            advice = "the change is not finished: mend, start or remove these nodes, and run this again"
        elif any(it["state"] == "behind" for it in waiting):
            advice = "mend these nodes, and check with `mpreg security status`"
        fail(clean(f"not followed by {', '.join(it['node'] for it in waiting)}; {advice}"))
    if progress["rotating"]:
        raise SystemExit(NO)


def _draw(progress: Answer) -> RenderableType:
    rows = [(it["node"], it["state"], it["detail"]) for it in progress["nodes"]]
    return Rows(("NODE", "STATE", "DETAIL"), rows, fold=("DETAIL",))
