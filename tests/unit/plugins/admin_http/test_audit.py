"""The audit log has each write and each refusal: who, from where, what, and the result. It never has a secret."""

import json
from functools import partial
from urllib.parse import quote

import anyio
import httpx2
import pytest
from starlette.testclient import TestClient

from mpreg_admin_http.asgi.audit import Audit
from mpreg_admin_http.asgi.guard import Guard
from mpreg_core import ConfigError, Identity, UnauthenticatedError

SECRET = "hunter2"


class Guests:
    """A token is `NAME/ROLE`."""

    def identify(self, token, wall_ms):
        name, _, role = token.partition("/")
        if not role:
            raise UnauthenticatedError("expected a token")
        return Identity(name, role, token_id=f"id of {name}")


@pytest.fixture
def authenticator():
    return Guests()


@pytest.fixture
def file(tmp_path):
    return tmp_path / "audit.log"


@pytest.fixture
def lines(file):
    def read(audit):
        audit.flush()
        return [json.loads(line) for line in file.read_text().splitlines()]

    return read


@pytest.fixture
def audit(file):
    return Audit(str(file), "a")


@pytest.fixture
def audited(client, audit):
    """The whole API with an audit log."""
    guard = Guard(client.app, {"localhost"}, audit=audit)
    return TestClient(guard, base_url="http://localhost:8080", client=("10.0.0.7", 5))


@pytest.mark.parametrize(
    ("method", "path", "token", "headers", "noted"),
    [
        ("GET", "/api/status", "bill/viewer", {}, None),
        ("GET", "/livez", "", {}, None),
        ("GET", "/api/state/k", "bill/viewer", {}, None),
        ("GET", "/api/status", SECRET, {}, ("", "", "", 401)),
        ("PUT", "/api/state/k", "bill/viewer", {}, ("bill", "viewer", "id of bill", 403)),
        ("PUT", "/api/state/k", "ann/operator", {}, ("ann", "operator", "id of ann", 200)),
        ("POST", "/api/messages", "ann/operator", {}, ("ann", "operator", "id of ann", 400)),
        ("DELETE", "/api/state/none", "ann/operator", {}, ("ann", "operator", "id of ann", 404)),
        ("POST", "/admin/drain", "root/admin", {}, ("root", "admin", "id of root", 202)),
        ("PUT", "/api/state/k", "ann/operator", {"origin": "http://evil"}, ("", "", "", 403)),
        ("GET", "/api/status", "ann/operator", {"host": "evil"}, ("", "", "", 421)),
    ],
)
def test_each_write_and_each_refusal_is_one_line(audited, audit, lines, file, method, path, token, headers, noted):
    headers = headers | ({"authorization": f"Bearer {token}"} if token else {})
    body = json.dumps({"value": SECRET}) if method == "PUT" else None
    status = audited.request(
        method, path, headers=headers, content=body, params={"token": SECRET} if token == SECRET else {}
    )
    if noted is None:
        assert lines(audit) == []
        return
    (line,) = lines(audit)
    assert tuple(line[name] for name in ("who", "role", "token", "status")) == noted
    assert (line["node"], line["from"], line["method"], line["path"]) == ("a", "10.0.0.7:5", method, path)
    assert line["status"] == status.status_code
    assert SECRET not in file.read_text()


@pytest.mark.slow_except_first
@pytest.mark.parametrize("character", ["a", "\x01", "\N{SNOWMAN}", "\N{GRINNING FACE}"])
def test_a_line_has_a_bound_whatever_the_caller_writes(audited, audit, lines, file, character):
    assert audited.get(f"/api/state/{quote(character) * 5_000}").status_code == 401
    (line,) = lines(audit)
    assert line["path"].startswith("/api/state/" + character * 20)
    assert file.stat().st_size < 1_000


@pytest.mark.slow
def test_a_file_that_was_moved_away_begins_anew(audited, audit, lines, file):
    audited.get("/api/status")
    audit.flush()
    file.rename(file.with_suffix(".1"))
    audited.get("/api/status")
    assert len(lines(audit)) == 1
    assert file.stat().st_mode & 0o777 == 0o600


def test_a_file_that_cannot_be_written_is_told_at_the_start_and_once_later(audited, audit, file, caplog):
    with pytest.raises(ConfigError, match=r"audit_file: cannot write .*: is a directory"):
        Audit(str(file.parent), "a")
    file.unlink()
    file.mkdir()
    for _ in range(3):
        assert audited.get("/api/status").status_code == 401
        audit.flush()
    assert caplog.text.count("the audit log cannot be written") == 1


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.usefixtures("virtual_clock")
async def test_the_service_writes_at_once_and_misses_no_answer_when_it_stops(node, service, file):
    node.hangs = True
    headers = {"authorization": "Bearer ann/operator"}
    async with (
        service(node, audit_file=str(file)) as running,
        httpx2.AsyncClient(base_url=f"http://{running.http}", trust_env=False) as client,
        anyio.create_task_group() as group,
    ):
        await client.put("/api/state/k", json={"value": 1}, headers=headers)
        with anyio.fail_after(5):
            while not file.read_text():
                await anyio.lowlevel.checkpoint()
            group.start_soon(partial(client.post, "/api/requests", json={"service": "s"}, headers=headers))
            while not node.asked:
                await anyio.lowlevel.checkpoint()
        await running.stop()
    assert [(line["path"], line["status"]) for line in map(json.loads, file.read_text().splitlines())] == [
        ("/api/state/k", 200), ("/api/requests", 503)
    ]  # fmt: skip
