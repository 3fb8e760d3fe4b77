"""The dashboard at `/`: a page and its files, from the folder `ui`. The page gets its data from the API."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from hashlib import sha256
from importlib.resources import files
from importlib.resources.abc import Traversable

from starlette.responses import Response

from mpreg_admin_http.asgi.browser import POLICY
from mpreg_admin_http.asgi.call import Call
from mpreg_admin_http.asgi.errors import HEADERS
from mpreg_admin_http.asgi.route import AnyRoute, Route
from mpreg_admin_http.asgi.rules import NO_GRANT
from mpreg_admin_http.messages import Nothing
from mpreg_core import NotFoundError

MEDIA_TYPES = {
    "css": "text/css; charset=utf-8",
    "html": "text/html; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "json": "application/json",
    "svg": "image/svg+xml",
}
"""By file extension. Any other file is plain text: the licences."""


@dataclass(frozen=True, slots=True)
class Asset:
    """A file of the page. `tag` is its ETag."""

    content: bytes
    media_type: str
    tag: str


@cache
def assets() -> Mapping[str, Asset]:
    """All files by their path in the folder `ui`. A request never names a file of the disk."""
    return dict(_walk(files("mpreg_admin_http") / "ui", ""))


def _walk(folder: Traversable, path: str) -> list[tuple[str, Asset]]:
    found = []
    for each in folder.iterdir():
        if each.is_dir():
            found += _walk(each, f"{path}{each.name}/")
        else:
            content = each.read_bytes()
            media_type = MEDIA_TYPES.get(each.name.rpartition(".")[2], "text/plain; charset=utf-8")
            found.append((path + each.name, Asset(content, media_type, f'"{sha256(content).hexdigest()[:16]}"')))
    return found


async def page(call: Call[Nothing, Nothing]) -> Response:
    return _file_response(call, "index.html")


async def asset(call: Call[Nothing, Nothing]) -> Response:
    return _file_response(call, call.path["file"])


def _file_response(call: Call[Nothing, Nothing], path: str) -> Response:
    """Return a file. A browser may cache it, but must revalidate it."""
    found = assets().get(path)
    if found is None:
        raise NotFoundError("the dashboard has no such file", where=path[:200])
    headers = {**HEADERS, **POLICY, "cache-control": "no-cache", "etag": found.tag}
    if call.headers.get("if-none-match") == found.tag:
        return Response(status_code=304, headers=headers)
    return Response(found.content, headers=headers, media_type=found.media_type)


ROUTES: tuple[AnyRoute, ...] = (
    Route(
        method="GET", path="/", role="none", handler=page, query=Nothing, body=Nothing, response=str,
        summary="The dashboard, for a browser.", rule=NO_GRANT,
    ),
    Route(
        method="GET", path="/ui/{file:path}", role="none", handler=asset, query=Nothing, body=Nothing, response=str,
        summary="The files of the dashboard.", rule=NO_GRANT,
    ),
)  # fmt: skip
