"""Which route a request is for."""

from dataclasses import replace
from urllib.parse import unquote

import pytest

from mpreg_admin_http.asgi.errors import HttpError
from mpreg_admin_http.asgi.router import Router
from mpreg_admin_http.routes.table import ROUTES


@pytest.mark.parametrize(
    ("method", "path", "found", "parts"),
    [
        ("GET", "/api/state", "/api/state", {}),
        ("HEAD", "/api/state", "/api/state", {}),
        ("GET", "/api/state/a/b", "/api/state/{key:path}", {"key": "a/b"}),
        ("GET", "/api/state/a\nb\n", "/api/state/{key:path}", {"key": "a\nb\n"}),
        ("GET", "/api/state/a/watch", "/api/state/{key:path}/watch", {"key": "a"}),
        ("PUT", "/api/state/a/watch", "/api/state/{key:path}", {"key": "a/watch"}),
        ("GET", "/api/registry/clusters/c", "/api/registry/clusters/{id}", {"id": "c"}),
    ],
)
def test_the_route_of_a_request(method, path, found, parts):
    route, told = Router(ROUTES).find(method, path)
    assert (route.path, told) == (found, parts)


@pytest.mark.parametrize(
    ("method", "raw_path", "found", "parts"),
    [
        ("GET", "/api/state/a%2Fwatch", "/api/state/{key:path}", {"key": "a/watch"}),
        ("GET", "/api/state/a%2fwatch/watch", "/api/state/{key:path}/watch", {"key": "a/watch"}),
        ("GET", "/api/services/a%2Fwatch", "/api/services/{name:path}", {"name": "a/watch"}),
        ("POST", "/api/queues/a%2Fput", "/api/queues/{name:path}/put", {"name": "a"}),
    ],
)
def test_an_encoded_slash_belongs_to_the_name(method, raw_path, found, parts):
    route, told = Router(ROUTES).find(method, unquote(raw_path), raw_path.encode())
    assert (route.path, told) == (found, parts)


@pytest.mark.parametrize(
    ("method", "path", "code", "allowed"),
    [
        ("GET", "/api/registry/clusters/a/b", "not_found", None),
        ("GET", "/api/state-of-things", "not_found", None),
        ("POST", "/api/state/k", "method_not_allowed", "DELETE, GET, HEAD, PUT"),
        ("DELETE", "/livez", "method_not_allowed", "GET, HEAD"),
    ],
)
def test_a_request_without_a_route_is_told_why(method, path, code, allowed):
    with pytest.raises(HttpError) as caught:
        Router(ROUTES).find(method, path)
    assert (caught.value.code, caught.value.headers.get("allow")) == (code, allowed)


def test_a_route_that_is_there_twice_is_a_mistake():
    with pytest.raises(AssertionError, match="GET / is in the table twice"):
        Router([replace(route, path="/") for route in ROUTES if route.method == "GET"][:2])
