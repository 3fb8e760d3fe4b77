"""Who may call what, where tokens are wanted: every route with every role, and how a stream ends with its token."""

import time

import pytest

from mpreg_admin_http.metrics.page import metrics_routes
from mpreg_admin_http.routes.table import ROUTES
from mpreg_core import ForbiddenError, Identity, UnauthenticatedError

ORDER = ("none", "viewer", "operator", "admin")
HEADS = {role: {"authorization": f"Bearer {role}"} for role in ORDER[1:]}


class Guests:
    """A token is a role, or a role and how many seconds it is good for. All may be revoked."""

    revoked = False
    looks = 0

    def identify(self, token, wall_ms):
        role, _, expires_s = token.partition(":")
        if role == "stranger":
            raise ForbiddenError("a token without a role")
        if role not in ORDER[1:]:
            raise UnauthenticatedError("expected a token")
        return Identity("guest", role, wall_ms + round(float(expires_s) * 1000) if expires_s else 0)

    def is_revoked(self, identity, wall_ms):
        Guests.looks += 1
        return self.revoked


@pytest.fixture
def authenticator():
    return Guests()


def call(client, route, headers):
    path = route.path.replace("{key:path}", "k").replace("{id}", "x")
    method = "HEAD" if route.stream else route.method
    query = {"pattern": "a.#", "service": "s", "to": "n", "prefix": "k"}
    known = {name for name in route.query.__struct_fields__ if name in query}
    return client.request(method, path, params={name: query[name] for name in known}, headers=headers)


@pytest.mark.slow_except_first
@pytest.mark.parametrize("role", ORDER)
@pytest.mark.parametrize("route", ROUTES, ids=lambda route: f"{route.method} {route.path}")
def test_every_route_is_open_to_its_role_and_those_above_alone(client, route, role):
    answer = call(client, route, HEADS.get(role, {}))
    if ORDER.index(role) >= ORDER.index(route.role):
        assert answer.status_code not in (401, 403)
    else:
        assert answer.status_code == (401 if role == "none" else 403)


def test_a_copy_of_a_pool_has_its_jobs_so_it_is_not_for_viewers():
    (route,) = [each for each in ROUTES if each.path == "/api/backup"]
    assert route.role == "operator"


def test_the_metrics_are_for_viewers():
    (route,) = metrics_routes(None)
    assert route.role == "viewer"


@pytest.mark.parametrize(
    ("value", "status"),
    [
        ("", 401),
        ("viewer", 401),
        ("Basic viewer", 401),
        ("Bearer", 401),
        ("Bearer nobody", 401),
        ("Bearer stranger", 403),
        ("Bearer viewer", 200),
        ("bearer  viewer", 200),
    ],
)
def test_a_token_comes_as_a_bearer(client, value, status):
    answer = client.get("/api/status", headers={"authorization": value})
    assert answer.status_code == status
    if status == 401:
        assert answer.headers["www-authenticate"] == "Bearer"
        assert answer.json()["error"]["code"] == "unauthenticated"
    if status == 403:
        assert answer.json()["error"] == {
            "code": "forbidden", "message": "a token without a role", "where": "", "retryable": False, "definite": True,
        }  # fmt: skip


@pytest.mark.slow
def test_whoever_may_not_call_learns_nothing_of_the_arguments(client):
    wrong = {"content": b"{no json", "headers": HEADS["viewer"]}
    assert client.post("/api/messages", **wrong).status_code == 403
    assert client.get("/no/such/endpoint").status_code == 404


@pytest.mark.slow
def test_a_stream_ends_when_its_token_does(client, monkeypatch):
    monkeypatch.setattr(Guests, "looks", 0)
    begun = time.monotonic()
    with client.stream("GET", "/api/events", headers={"authorization": "Bearer viewer:0.3"}) as stream:
        *_, last = [line for line in stream.iter_lines() if line.startswith(("event", "data"))]
    assert "the token has expired" in last
    assert time.monotonic() - begun < 5
    assert Guests.looks <= 3


def test_a_stream_ends_when_its_token_is_revoked(client, monkeypatch):
    monkeypatch.setattr("mpreg_admin_http.asgi.sse.GRANTS_CHECK_S", 0.05)
    with client.stream("GET", "/api/events", headers={"authorization": "Bearer viewer:60"}) as stream:
        lines = stream.iter_lines()
        assert next(lines) == ": open"
        monkeypatch.setattr(Guests, "revoked", True)
        *_, last = [line for line in lines if line.startswith(("event", "data"))]
    assert "the token was revoked" in last


@pytest.mark.anyio
async def test_with_tokens_it_may_listen_where_others_can_reach_it(node, service):
    async with service(node, host="0.0.0.0") as running:
        assert running.http.host == "0.0.0.0"


def test_a_viewer_takes_no_work_out_of_a_queue(client):
    answer = client.get("/api/messages/stream?pattern=a&queue=jobs", headers=HEADS["viewer"])
    assert (answer.status_code, answer.json()["error"]["code"]) == (403, "forbidden")
