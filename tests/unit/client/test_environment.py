"""`Client()` without arguments, and the first mistakes of a new program."""

import os
import re

import anyio
import pytest
from each_kind import each_kind
from real_nodes import port_of, until

from mpreg_client import Client, ConfigError, HandlerError, InvalidInputError, RequestTimeoutError, sync
from mpreg_client.connection.environment import default_name, default_token
from mpreg_core.names import is_id


@pytest.mark.slow
@pytest.mark.anyio
async def test_hubs_and_certificates_come_from_the_environment(node, files, monkeypatch):
    async def who(request):
        return request.identity.subject

    def ask():
        with sync.Client() as client:
            return client.request("who", None).payload

    async with (hub := node("hub", "global", "us", security=files.security())):
        cert, key = files.client("ada", "operator")
        given = {"HUBS": f"{port_of(hub)}, {port_of(hub)},\r", "CA_FILE": files.ca, "CERT_FILE": cert, "KEY_FILE": key}
        for name, value in given.items():
            monkeypatch.setenv(f"MPREG_{name}", str(value))
        async with Client() as client:
            await client.serve("who", who)
            assert await anyio.to_thread.run_sync(ask) == "ada"


def test_a_client_with_addresses_ignores_the_environment(monkeypatch):
    monkeypatch.setenv("MPREG_HUBS", "hub:8084")
    monkeypatch.setenv("MPREG_TOKEN", "secret")
    clients = (Client(), Client(token="own"), Client("other:8084"))
    assert [it._selector._fresh_token() for it in clients] == ["secret", "own", ""]


def test_a_token_file_is_read_at_each_connect(monkeypatch, tmp_path):
    monkeypatch.setenv("MPREG_TOKEN_FILE", str(file := tmp_path / "token"))
    token = default_token()
    for encoding in ("utf-8", "utf-8-sig"):
        file.write_text(f"{encoding}\r\n", encoding)
        assert token() == encoding


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ({}, "set MPREG_HUBS"),
        ({"HUBS": "hub"}, "the default routing_port is 8084"),
        ({"TOKEN": "a", "TOKEN_FILE": "b"}, "got both"),
        ({"CERT_FILE": "a.pem"}, "expected the federation's CA in MPREG_CA_FILE"),
        ({"CA_FILE": "a.pem", "KEY_FILE": "a.key"}, "certificate in MPREG_CERT_FILE"),
        ({"CA_FILE": "a.pem"}, "MPREG_CA_FILE: cannot load"),
    ],
)
def test_a_wrong_variable_is_explained(monkeypatch, given, told):
    for name, value in given.items():
        monkeypatch.setenv(f"MPREG_{name}", value)
    with pytest.raises(ConfigError, match=told):
        Client()


@pytest.mark.parametrize(
    ("host", "shown"), [("web-1.eu", "web-1"), ("", "client"), ("ü b", "b"), ("a" * 70 + "z", "a+z")]
)
def test_the_default_name_has_the_host_and_the_process(monkeypatch, host, shown):
    monkeypatch.setattr("socket.gethostname", lambda: host)
    name = Client("hub:8084").name
    assert re.fullmatch(rf"{shown}-{os.getpid()}-\w+", name)
    assert is_id(name)
    assert name != default_name()


@pytest.mark.slow
@each_kind
async def test_a_timeout_names_the_service_and_the_duration(it):
    ended = []

    async def slow(request):
        await until(lambda: ended)

    await it.serve("slow", slow)
    with pytest.raises(RequestTimeoutError, match=r"no reply from 'slow' in 0\.1 s"):
        await it.request("slow", 1, timeout=0.1)
    ended.append(True)


@pytest.mark.slow
@each_kind
async def test_a_forgotten_await_is_named(it):
    async def total():
        return 1

    async def forgets(request):
        return {"total": forgotten}

    forgotten, told = total(), r"an `await` is missing before `total\(\.\.\.\)`"
    await it.serve("forgets", forgets)
    with pytest.raises(HandlerError, match=told):
        await it.request("forgets", 1)
    for call in (it.request, it.publish, it.state.put, it.queue("q").put):
        with pytest.raises(InvalidInputError, match=told):
            await call("a", forgotten)
    forgotten.close()
