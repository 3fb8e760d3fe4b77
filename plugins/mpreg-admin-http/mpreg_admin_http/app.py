"""The ASGI application: finds the route of a request, and answers it."""

import logging
from collections.abc import Sequence

import msgspec
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from mpreg_admin_http.backend import Backend
from mpreg_admin_http.call import Call, certificate_of, decode_body, decode_query, headers_of, read_body
from mpreg_admin_http.errors import HEADERS, HttpError, error_response
from mpreg_admin_http.places import Place
from mpreg_admin_http.route import Answer, AnyRoute
from mpreg_admin_http.table import Table
from mpreg_core import ANYBODY, Identity, MpregError

_log = logging.getLogger(__name__)

_json = msgspec.json.Encoder()
_HEADERS = [(name.encode(), value.encode()) for name, value in {**HEADERS, "content-type": "application/json"}.items()]


class JsonResponse(Response):
    """A record as JSON. Starlette would put the same headers together for each answer."""

    def __init__(self, content: object, status: int) -> None:
        self.status_code = status
        self.background = None
        self.body = _json.encode(content)
        self.raw_headers = [*_HEADERS, (b"content-length", b"%d" % len(self.body))]


def build_app(routes: Sequence[AnyRoute], backend: Backend) -> ASGIApp:
    """Serve the routes, and every error in its one shape."""
    table = Table(routes)

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        """Answer one request. An event stream keeps its place until it ends."""
        place: Place | None = None
        headers, certificate = headers_of(scope), certificate_of(scope)
        try:
            try:
                route, path = table.find(scope["method"], scope["path"])
                identity, raw = ANYBODY, b""
                if route.role != "none":  # what anybody may read takes no place, and waits for no body
                    identity = backend.identify(headers, certificate)
                    scope["user"] = identity  # for the audit log
                    identity.require(route.role, f"{route.method} {route.path}")
                    place = backend.places.take(_caller(identity, scope))
                    raw = await read_body(scope, receive)
                query, body = decode_query(scope["query_string"], route.query), decode_body(raw, route.body)
                call = Call(backend, identity, path, query, body, headers, certificate)
                response = _response(route, await route.handler(call))
            except Exception as error:
                response = error_response(error if isinstance(error, MpregError) else _bug(error, scope))
            await response(scope, receive, send)
        finally:
            if place is not None:
                place.give_back()

    return app


def _caller(identity: Identity, scope: Scope) -> str:
    """Who shares the places with others: the owner of a token, or a host."""
    return identity.subject if identity is not ANYBODY or scope["client"] is None else scope["client"][0]


def _response(route: AnyRoute, result: object) -> Response:
    if isinstance(result, Response):
        return result
    if type(result) is Answer:
        return JsonResponse(result.content, result.status)
    return JsonResponse(result, route.status)


def _bug(error: Exception, scope: Scope) -> HttpError:
    """What a caller hears. The cause is for the log: it may hold what a caller must not see."""
    about = {"event": "HttpFailed", "method": scope["method"], "path": scope["path"][:200]}
    _log.error("a request failed", exc_info=error, extra=about)
    bug = HttpError("internal", "an internal error; the node's log has the details")
    bug.definite = False
    return bug
