"""The ASGI application: routes a request, authenticates it, decodes it, and calls its handler."""

import logging
from collections.abc import Awaitable, Sequence
from functools import partial

import anyio
import msgspec
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from mpreg_admin_http.asgi.call import (
    Call,
    bearer_token,
    certificate_of,
    check_encoding,
    decode_body,
    decode_query,
    headers_of,
    read_body,
)
from mpreg_admin_http.asgi.concurrency import Permit
from mpreg_admin_http.asgi.errors import HEADERS, HttpError, error_response
from mpreg_admin_http.asgi.route import AnyRoute, StatusOverride
from mpreg_admin_http.asgi.router import Router
from mpreg_admin_http.asgi.rules import BUILT_IN_ONLY, AnyCall
from mpreg_admin_http.asgi.sse import until_refused
from mpreg_admin_http.backend import Backend
from mpreg_admin_http.routes.payloads import RequestBody
from mpreg_core import ANYBODY, Identity, MpregError, UnavailableError
from mpreg_core.api.identity import ROLES
from mpreg_node import Access
from mpreg_node.api.state.state import Keys

_log = logging.getLogger("mpreg_admin_http.app")

_json = msgspec.json.Encoder()
_HEADERS = [(name.encode(), value.encode()) for name, value in {**HEADERS, "content-type": "application/json"}.items()]


class JsonResponse(Response):
    """A JSON response with precomputed headers, which Starlette would build again each time."""

    def __init__(self, content: object, status: int) -> None:
        self.status_code = status
        self.background = None
        self.body = _json.encode(content)
        self.raw_headers = [*_HEADERS, (b"content-length", b"%d" % len(self.body))]


def build_app(routes: Sequence[AnyRoute], backend: Backend) -> ASGIApp:
    """Return the application that serves these routes, and every error in the same shape."""
    router = Router(routes)

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request. An event stream holds its permit until it ends."""
        permit: Permit | None = None
        headers, certificate = headers_of(scope), certificate_of(scope)
        try:
            try:
                if "\N{REPLACEMENT CHARACTER}" in scope["path"]:
                    check_encoding(scope["raw_path"], "path")
                route, path = router.find(scope["method"], scope["path"], scope.get("raw_path") or b"")
                identity, access, raw = ANYBODY, backend.anybody, b""
                if route.role != "none":  # a public GET needs no permit, and reads no body
                    token = bearer_token(headers.get("authorization"))
                    identity = await backend.authentication.identify(token, certificate)
                    scope["user"] = identity  # for the audit log
                    if identity is not ANYBODY:
                        access = backend.authentication.access(identity, "http", (scope["client"] or ("",))[0])
                        _require_role(route, access)
                    permit = backend.limiter.acquire(_caller(identity, scope))
                    raw = await read_body(scope, receive)
                elif route.method == "POST":  # its body has the credential; all such callers share one fair share
                    access = backend.authentication.access(ANYBODY, "http", (scope["client"] or ("",))[0])
                    permit = backend.limiter.acquire("")
                    raw = await read_body(scope, receive)
                query, body = decode_query(scope["query_string"], route.query), decode_body(raw, route.body)
                if permit is not None and isinstance(body, RequestBody):
                    permit.release()
                    permit = None  # in case of a refusal
                    permit = backend.limiter.acquire(_caller(identity, scope), body.service)
                call = Call(backend, access, path, query, body, headers, certificate)
                if identity is not ANYBODY:
                    call.authorize, call.view = partial(_authorize, route), access.view
                    await _require_grants(route, call)
                if route.method in ("PUT", "DELETE"):
                    await _check_connected(backend, scope, receive)
                handled = route.handler(call)
                response = _response(
                    route, await (_while_connected(handled, scope, receive, call) if route.waits else handled)
                )
            except Exception as error:
                response = error_response(error if isinstance(error, MpregError) else _bug(error, scope))
            await response(scope, receive, send)
        finally:
            if permit is not None:
                permit.release()

    return app


def _require_role(route: AnyRoute, access: Access) -> None:
    """Refuse a caller that no grant can help. It comes before the body is read."""
    if route.role == "none" or access.has_role(route.role):
        return
    if route.rule in (None, BUILT_IN_ONLY) or set(access.roles).issubset(ROLES):
        access.require_role(route.role, f"{route.method} {route.path}")


async def _require_grants(route: AnyRoute, call: AnyCall) -> None:
    if route.rule is not None and route.rule.check is not None and not call.access.has_role("operator"):
        await route.rule.check(call)


async def _authorize(route: AnyRoute, call: AnyCall) -> None:
    _require_role(route, call.access)
    await _require_grants(route, call)


async def _check_connected(backend: Backend, scope: Scope, receive: Receive) -> None:
    """After a pause of the process, drop a write whose caller has hung up: it may have written elsewhere since."""
    keys = backend.node.state
    if isinstance(keys, Keys) and keys.was_paused:
        await _while_connected(keys.hear_callers(), scope, receive)


async def _while_connected(
    handled: Awaitable[object], scope: Scope, receive: Receive, call: AnyCall | None = None
) -> object:
    """Await a handler. If the caller disconnects, cancel it: nobody would get the lock or the job that it waits for.

    It is also cancelled if the caller of `call` is revoked, or a reload takes away its grant.
    """
    outcome: object = UnavailableError("the caller has disconnected")

    async def guard(call: AnyCall, waiting: anyio.CancelScope) -> None:
        nonlocal outcome
        outcome = await until_refused(call.authorize_again)
        waiting.cancel()

    async def watch(waiting: anyio.CancelScope) -> None:
        while (await receive())["type"] != "http.disconnect":
            pass
        waiting.cancel()

    connection = scope.get("state", {}).get("connection", lambda: None)()
    if connection is not None:
        connection.begin_long_poll()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(watch, tasks.cancel_scope)
        if call is not None and call.authorize is not None:
            tasks.start_soon(guard, call, tasks.cancel_scope)
        try:
            outcome = await handled
        except Exception as error:  # the task group would wrap it
            outcome = error
        tasks.cancel_scope.cancel()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


def _caller(identity: Identity, scope: Scope) -> str:
    """Return the key for fair sharing of permits: the subject of the token, or the client's host."""
    return identity.subject if identity is not ANYBODY or scope["client"] is None else scope["client"][0]


def _response(route: AnyRoute, result: object) -> Response:
    if isinstance(result, Response):
        return result
    if type(result) is StatusOverride:
        return JsonResponse(result.content, result.status)
    return JsonResponse(result, route.status)


def _bug(error: Exception, scope: Scope) -> HttpError:
    """Log an unexpected exception, and return a generic error. The cause may hold what a caller must not see."""
    about = {"event": "HttpFailed", "method": scope["method"], "path": scope["path"][:200]}
    _log.error("a request failed", exc_info=error, extra=about)
    bug = HttpError("internal", "an internal error; the node's log has the details")
    bug.definite = False
    return bug
