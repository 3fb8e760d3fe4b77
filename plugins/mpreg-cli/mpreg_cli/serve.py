"""`mpreg serve`: a service that a command of this machine answers."""

import os
import platform
import shutil
import subprocess
from functools import partial
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.http import reaching
from mpreg_cli.options import API_URL, ApiOption, ServiceArgument, TokenOption
from mpreg_cli.program.exits import NO, UNREACHABLE, fail, say
from mpreg_cli.program.options import json_or_text
from mpreg_cli.program.text import clean

if TYPE_CHECKING:
    from ssl import SSLContext

    import anyio

    from mpreg_client import Client
    from mpreg_core import Body, Json, MpregError, Request

RUNNING_MAX = 16
"""Commands that run at once; further calls wait for one of them."""

LOOK_S = 10.0
"""Interval at which the command checks whether its lost hub refuses it."""


def command(
    service: ServiceArgument,
    program: Annotated[
        list[str],
        typer.Argument(metavar="-- COMMAND", help="The command that handles each request."),
    ],
    hub: Annotated[
        list[str] | None,
        typer.Option(metavar="HOST:PORT", show_default=False, help="A node's routing port. Default: the API's node."),
    ] = None,
    answers_bytes: Annotated[
        bool, typer.Option("--bytes", help="The command's output is bytes, not JSON or text.")
    ] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    ca_file: Annotated[
        str,
        typer.Option(metavar="FILE", help="With TLS: the CA that signed the hub's certificate.", show_default=False),
    ] = "",
    cert_file: Annotated[
        str,
        typer.Option(
            metavar="FILE", help="With TLS: the client's certificate, instead of a token.", show_default=False
        ),
    ] = "",
    key_file: Annotated[
        str, typer.Option(metavar="FILE", help="With TLS: the certificate's key.", show_default=False)
    ] = "",
) -> None:
    """Serve a service with a command, until Ctrl-C or SIGTERM.

    The command runs once for each request. It gets the payload on its standard input, as JSON or as bytes. Its output
    is the response: JSON, text, or bytes with --bytes. If its exit code is not 0, the request fails, and the caller
    gets its last error line.

    These variables identify the caller: MPREG_SERVICE, MPREG_CALLER (a node), MPREG_CLIENT (its client, or empty) and
    MPREG_REQUEST. MPREG_CONTENT_TYPE is application/json or application/octet-stream. MPREG_SUBJECT and MPREG_ROLES
    have the verified caller, percent-encoded and with commas between roles, or are empty.

    On shutdown, it accepts no new requests, and waits for those in flight. A second signal stops it immediately. Exit
    code 1: its token has expired, so no hub accepts it.

    Example: mpreg serve billing.total -- python3 total.py
    """
    import anyio

    if shutil.which(program[0]) is None:
        fail(f"command not found: {clean(program[0])}")
    tls = _tls(ca_file, cert_file, key_file) if ca_file else None
    hubs = hub or [_routing_of(api, token)]
    try:
        anyio.run(partial(_serve, service, program, answers_bytes, hubs, token, tls))
    except KeyboardInterrupt:
        say("stopped")


def _routing_of(api: str, token: str) -> str:
    with reaching(api, token) as node:
        routing: str = node.get("/api/status")["node"]["routing"]
    return routing


def _tls(ca_file: str, cert_file: str, key_file: str) -> "SSLContext":
    from mpreg_client import tls_context
    from mpreg_core import ConfigError

    try:
        return tls_context(ca_file, cert_file, key_file)
    except ConfigError as error:
        fail(clean(str(error)))


async def _serve(
    service: str,
    program: list[str],
    answers_bytes: bool,
    hubs: list[str],
    token: str,
    tls: "SSLContext | None",
) -> None:
    import anyio

    from mpreg_client import Client, until_stopped
    from mpreg_core import MpregError, UnavailableError

    places = anyio.CapacityLimiter(RUNNING_MAX)
    try:
        async with Client(*hubs, name=f"serve-{platform.node()[:40]}-{os.getpid()}", token=token, tls=tls) as client:
            await client.serve(service, partial(_run, program, answers_bytes, places), concurrency=RUNNING_MAX)
            say(f"serving {service} at {client.hub}; Ctrl-C to stop")
            refusals: list[MpregError] = []
            async with anyio.create_task_group() as tasks:

                async def watch() -> None:
                    refusals.append(await _refusal(client))
                    tasks.cancel_scope.cancel()

                tasks.start_soon(watch)
                await until_stopped()
                tasks.cancel_scope.cancel()
            if refusals:
                raise refusals[0]
        say("stopped")
    except UnavailableError as error:
        fail(clean(str(error)), UNREACHABLE)
    except MpregError as error:
        fail(clean(str(error)), NO)


async def _refusal(client: "Client") -> "MpregError":
    """Wait until the hubs refuse this client for good, and return their error. Without a hub, it keeps waiting."""
    import anyio

    from mpreg_core import MpregError

    while True:
        await anyio.sleep(LOOK_S)
        if client.hub is None:
            try:
                await client.request("mpreg.echo", None, timeout=LOOK_S)
            except MpregError as error:
                if not error.retryable:
                    return error


async def _run(program: list[str], answers_bytes: bool, places: "anyio.CapacityLimiter", request: "Request") -> "Body":
    import anyio
    import msgspec

    from mpreg_core import HandlerError, identity_headers

    if isinstance(request.payload, bytes):
        media_type, content = "application/octet-stream", request.payload
    else:
        media_type, content = "application/json", msgspec.json.encode(request.payload)
    subject, roles = identity_headers(request.identity).values() or ("", "")
    env = {
        "MPREG_SUBJECT": subject,
        "MPREG_ROLES": roles,
        "MPREG_SERVICE": request.service,
        "MPREG_CALLER": request.caller,
        "MPREG_CLIENT": request.client,
        "MPREG_REQUEST": request.id,
        "MPREG_CONTENT_TYPE": media_type,
    }
    async with places:
        try:
            with TemporaryFile() as stdin:  # a pipe breaks if the command ends before it has read all of it
                stdin.write(content)
                stdin.seek(0)
                done = await anyio.run_process(
                    program, stdin=stdin, check=False, stderr=subprocess.PIPE, env={**os.environ, **env}
                )
        except OSError as error:
            raise HandlerError(f"{program[0]} cannot be run: {error.strerror}") from None
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip().splitlines()
        raise HandlerError(f"{program[0]} exited with {done.returncode}{': ' + said[-1] if said else ''}")
    if answers_bytes:
        return done.stdout
    try:
        answer: Json = json_or_text(done.stdout.decode().rstrip("\n"))
    except UnicodeDecodeError:
        raise HandlerError(
            f"{program[0]} printed something that is not text; `mpreg serve --bytes` sends bytes"
        ) from None
    return answer
