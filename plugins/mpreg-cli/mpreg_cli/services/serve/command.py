"""`mpreg serve`: a service that a command of this machine answers, once for each request or as an HTTP server."""

import os
import re
import shutil
import subprocess
from collections.abc import Awaitable, Callable
from functools import partial
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Annotated

import typer

from mpreg_cli.common.http import reaching
from mpreg_cli.common.options import API_URL, ApiOption, ServiceArgument, TokenOption, pairs
from mpreg_cli.program.exits import DONE, NO, UNREACHABLE, fail, say
from mpreg_cli.program.options import json_or_text
from mpreg_cli.program.text import clean
from mpreg_cli.run.systemd import live, notify
from mpreg_cli.services.proxy_options import (
    GENERATION_S,
    OpenAiOption,
    ResponseTimeoutOption,
    RewriteHostOption,
    proxy_options,
)

if TYPE_CHECKING:
    import anyio

    from mpreg_client import Client
    from mpreg_core import Body, Json, MpregError, Request

RUNNING_MAX = 16
"""Commands that run at once; further calls wait for one of them."""

LOOK_S = 10.0
"""Interval at which the command checks whether its lost hub refuses it."""


def command(
    ctx: typer.Context,
    service: ServiceArgument,
    program: Annotated[
        list[str],
        typer.Argument(metavar="-- COMMAND", help="The command that handles each request, or with --port the server."),
    ],
    port: Annotated[
        int | None,
        typer.Option("--port", min=1, max=65535, metavar="PORT", help="The command is an HTTP server on this port."),
    ] = None,
    host: Annotated[
        str,
        typer.Option(
            metavar="ADDRESS",
            help="With --port: the address to register. Default: that of the route to the hub.",
            show_default=False,
        ),
    ] = "",
    check: Annotated[
        str,
        typer.Option(metavar="PATH", help="With --port: a path that responds with 2xx if healthy.", show_default=False),
    ] = "",
    capacity: Annotated[
        float | None,
        typer.Option(
            min=1e-9, metavar="N", help="With --port: its weight in load balancing. Default: 1.", show_default=False
        ),
    ] = None,
    concurrency: Annotated[
        int | None,
        typer.Option(
            min=1,
            metavar="N",
            help="With --port: the most requests at once, each until its response begins. Default: the limit adapts.",
            show_default=False,
        ),
    ] = None,
    streams: Annotated[
        int | None,
        typer.Option(
            min=1, metavar="N", help="With --port: the most responses at once, each until its end.", show_default=False
        ),
    ] = None,
    tags: Annotated[
        list[str] | None,
        typer.Option("--tag", metavar="NAME=VALUE", help="A tag of the instance. Repeatable.", show_default=False),
    ] = None,
    name: Annotated[
        str,
        typer.Option(metavar="ID", help="The instance's name. Default: from host and process id.", show_default=False),
    ] = "",
    hub: Annotated[
        list[str] | None,
        typer.Option(
            metavar="HOST:PORT",
            show_default=False,
            help="A node's routing port. Default: MPREG_HUBS, or the API's node.",
        ),
    ] = None,
    answers_bytes: Annotated[
        bool, typer.Option("--bytes", help="The command's output is bytes, not JSON or text.")
    ] = False,
    api: ApiOption = API_URL,
    token: TokenOption = "",
    ca_file: Annotated[
        str,
        typer.Option(metavar="FILE", help="The federation's CA. Default: MPREG_CA_FILE.", show_default=False),
    ] = "",
    cert_file: Annotated[
        str,
        typer.Option(
            metavar="FILE", help="A certificate, instead of a token. Default: MPREG_CERT_FILE.", show_default=False
        ),
    ] = "",
    key_file: Annotated[
        str, typer.Option(metavar="FILE", help="Its key. Default: MPREG_KEY_FILE.", show_default=False)
    ] = "",
    openai: OpenAiOption = False,
    rewrite_host: RewriteHostOption = False,
    response_timeout: ResponseTimeoutOption = None,
    drain_timeout: Annotated[
        float | None,
        typer.Option(
            min=0,
            max=86_400,
            metavar="SECONDS",
            help="With --port: the time for running responses to end, before the server gets SIGTERM. Default: 0.",
            show_default=False,
        ),
    ] = None,
) -> None:
    """Serve a service with a command, until Ctrl-C or SIGTERM.

    With --port, the command is an HTTP server, and gets the variable PORT. It is registered once it answers, and
    deregistered before it gets SIGTERM. If it exits, so does this command, with the same code.

    Otherwise the command runs once for each request. It gets the payload on its standard input, as JSON or as bytes.
    Its output is the response: JSON, text, or bytes with --bytes. If its exit code is not 0, the request fails, and the
    caller gets its last error line.

    These variables identify the caller: MPREG_SERVICE, MPREG_CALLER (a node), MPREG_CLIENT (its client, or empty) and
    MPREG_REQUEST. MPREG_CONTENT_TYPE is application/json or application/octet-stream. MPREG_SUBJECT and MPREG_ROLES
    have the verified caller, percent-encoded and with commas between roles, or are empty. MPREG_HEADERS has the
    request's headers as a JSON object. TRACEPARENT, TRACESTATE and BAGGAGE have its trace context.

    On shutdown, it accepts no new requests, and waits for those in flight. A second signal stops it immediately. Exit
    code 1: its token has expired, so no hub accepts it. With --openai, the server goes on serving instead.

    Example: mpreg serve billing.total -- python3 total.py
    """
    import anyio

    from mpreg_cli.common.credentials import TokenSource, usable_tls
    from mpreg_client import Client
    from mpreg_client.connection.environment import default_hubs
    from mpreg_core import ConfigError, MpregError, UnavailableError

    of_server = {"host": host, "check": check, "capacity": capacity, "concurrency": concurrency, "streams": streams}
    of_server |= {"openai": openai, "rewrite-host": rewrite_host}
    of_server |= {"response-timeout": response_timeout, "drain-timeout": drain_timeout}
    if port is None and (given := [option for option, value in of_server.items() if value]):
        raise typer.BadParameter("it describes an HTTP server: add --port", param_hint=f"--{given[0]}")
    _check_options(port, host, check, answers_bytes)
    own_tags = pairs(tags, "--tag")
    if shutil.which(program[0]) is None:
        fail(f"command not found: {clean(program[0])}")
    try:
        tokens = TokenSource(token, cert_file)
        tls, tls_problem = usable_tls(ca_file, cert_file, key_file)
    except ConfigError as error:
        fail(clean(str(error)))
    lacks_tls = tls is None and tls_problem is not None
    if lacks_tls and (cert_file or tokens.current()):  # a token that was meant for TLS never travels without it
        fail(clean(str(tls_problem)))
    current_token = "" if lacks_tls else tokens.current
    source = ctx.get_parameter_source("api")
    names_api = source is not None and source.name == "COMMANDLINE"
    hubs = hub or (() if names_api else default_hubs()) or [_routing_of(api, token, ca_file, cert_file, key_file)]

    async def serve(client: Client) -> int:
        if port is None:
            await _serve_requests(client, service, program, answers_bytes, own_tags)
            return DONE
        from mpreg_cli.services.serve.http_server import HttpServer

        return await HttpServer(
            client=client,
            hubs=hubs,
            service=service,
            program=program,
            host=host,
            port=port,
            check=check,
            tags=own_tags,
            capacity=capacity or 1.0,
            concurrency=concurrency,
            streams=streams,
            proxy=proxy_options(openai, rewrite_host, response_timeout),
            drain_timeout_s=openai * GENERATION_S if drain_timeout is None else drain_timeout,
            is_model_server=openai,
            name=name,
        ).run()

    try:
        code = anyio.run(_connected, partial(Client, *hubs, name=name, token=current_token, tls=tls), serve)
    except KeyboardInterrupt:
        code = DONE
    except MpregError as error:
        text = "; ".join(str(it) for it in (error, tokens.problem, tls_problem) if it is not None)
        fail(clean(text), UNREACHABLE if isinstance(error, UnavailableError) and tls_problem is None else NO)
    if code != DONE:
        raise SystemExit(code)
    say("stopped")


def _check_options(port: int | None, host: str, check: str, answers_bytes: bool) -> None:
    if port is not None and os.name != "posix":
        raise typer.BadParameter("it needs POSIX signals: use `mpreg instances register`", param_hint="--port")
    if port is not None and answers_bytes:
        raise typer.BadParameter("with --port, the server's Content-Type decides: remove it", param_hint="--bytes")
    if check and not re.fullmatch(r"/[!-~]*", check):
        raise typer.BadParameter(f"expected a path such as /health, got {check!r}", param_hint="--check")
    if host and not re.fullmatch(r"([\w-]{1,63}\.)*[\w-]{1,63}|([\da-fA-F]*:){2,}[\da-fA-F.]*", host, re.ASCII):
        raise typer.BadParameter(f"expected a host name or an IP address, got {host!r}", param_hint="--host")


def _routing_of(api: str, token: str, *tls_files: str) -> str:
    with reaching(api, token, *tls_files) as node:
        routing: str = node.get("/api/status")["node"]["routing"]
    return routing


async def _connected(connect: Callable[[], Client], serve: Callable[[Client], Awaitable[int]]) -> int:
    async with connect() as client:
        return await serve(client)


async def _serve_requests(
    client: Client, service: str, program: list[str], answers_bytes: bool, tags: dict[str, str]
) -> None:
    import anyio

    from mpreg_cli.services.serve.child import REPEAT_S
    from mpreg_client.runtime.signals import SIGNAL_POLL_S, noting_signals

    handler = partial(_run, program, answers_bytes, anyio.CapacityLimiter(RUNNING_MAX))
    await client.serve(service, handler, concurrency=RUNNING_MAX, tags=tags)
    refusals: list[MpregError] = []
    async with anyio.create_task_group() as tasks:

        async def watch() -> None:
            refusals.append(await _refusal(client))
            tasks.cancel_scope.cancel()

        tasks.start_soon(watch)
        tasks.start_soon(live)
        with noting_signals() as received:
            say(f"serving {service} at {client.hub}; Ctrl-C to stop")
            notify("READY=1")
            while not received:
                await anyio.sleep(SIGNAL_POLL_S)
            notify("STOPPING=1")
            await anyio.sleep(REPEAT_S)
        tasks.cancel_scope.cancel()
    if refusals:
        raise refusals[0]


async def _refusal(client: Client) -> MpregError:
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


async def _run(program: list[str], answers_bytes: bool, places: anyio.CapacityLimiter, request: Request) -> Body:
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
        "MPREG_HEADERS": msgspec.json.encode(dict(request.headers)).decode(),
        "TRACEPARENT": request.trace if request.trace.isprintable() else "",
        "TRACESTATE": request.headers.get("tracestate", ""),
        "BAGGAGE": request.headers.get("baggage", ""),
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
