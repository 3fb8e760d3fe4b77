"""A credential in an endpoint or a check reaches its application, and no listing, event, log, error or recording."""

import logging
from contextlib import suppress

import anyio
import pytest
from http_peers import Application, response
from msgspec import structs
from real_nodes import node, plugins, port_of, until

from mpreg_client import Client
from mpreg_core import Cluster, HealthCheck, InvalidInputError, MpregError
from mpreg_core.api.credentials import redacted_address, without_credentials
from mpreg_recorder.recording import read
from mpreg_recorder.redaction import redact
from mpreg_recorder.replay import Replay
from mpreg_recorder.serialization import freeze

__all__ = ["node", "plugins"]

MARK = "PLANTED"


@pytest.mark.parametrize(
    ("address", "shown"),
    [
        ("http://app:80/orders", "http://app:80/orders"),
        ("https://ann:p@ss@app/a@b", "https://***@app/a@b"),
        ("http://app/?key=a&b=&flag", "http://app/?key=***&***&***"),
        ("command:redis-cli -a secret ping", "command:redis-cli ***"),
        ("command:PASSWORD=secret psql", "command:***"),
        ("command:true", "command:true"),
        ("http://ann:a b/c#d@app/", "http://***@app/"),
        ("http://app:80/a@b?c2VjcmV0==#token=x", "http://app:80/a@b?***#***"),
        ("tcp://[::1]:80", "tcp://[::1]:80"),
    ],
)
def test_an_address_is_shown_without_its_credentials(address, shown):
    assert redacted_address(address) == redacted_address(shown) == shown


def test_a_credential_that_a_server_echoes_is_hidden():
    text = without_credentials("no user with 'sec ret', 1 of bearer7", "http://a/?t=sec%20ret&n=1", ["bearer7"])
    assert text == "no user with '***', 1 of ***"
    assert without_credentials("Basic YW5uOnNlY3JldA==", "http://ann:secret@a/") == "Basic ***"
    assert without_credentials("bad --password=secret", "command:ls --password=secret") == "bad ***"


def guarded(name, url):
    """An instance with a credential in each place that may have one."""
    url = url.replace("://", f"://ann:{MARK}-password@")
    request = {"method": "POST", "headers": (("Authorization", f"Bearer {MARK}-header"),), "body": f"{MARK}-body"}
    check = HealthCheck(id="c", address=f"{url}/health?key={MARK}-check", interval=1, **request)
    return Cluster(id=name, services=[name], endpoints=[f"{url}/?key={MARK}-query"], checks=[check])


def leaks(data):
    return [data[max(0, at - 200) : at + 30] for at in [data.find(MARK.encode())] if at >= 0]


@pytest.mark.slow
@pytest.mark.anyio
async def test_nothing_shows_the_credentials_of_an_instance(node, caplog):
    async def echo(peer, request):
        await peer.finish(request)
        status = 200 if request.head.target.startswith(b"/health") else 500
        await peer.send(response(status, f"{request.head.target} {request.fields} {request.body}".encode()))

    caplog.set_level(logging.DEBUG, "mpreg")
    top, shown = node("g", "global", "eu"), []
    async with (
        anyio.create_task_group() as tasks,
        top as g,
        (hub := node("r", "regional", "eu", above=top)) as r,
        (lower := node("l", "local", "eu", above=hub)) as local,
        node("c", "cluster", "eu", above=lower) as leaf,
        Client(port_of(hub)) as client,
    ):
        await until(lambda: r.ready() and local.ready() and leaf.ready())
        app = await tasks.start(Application("app").run)
        app.handle = echo
        for name, registrar in {"at-hub": local, "at-leaf": leaf, "by-client": client}.items():
            await registrar.register(guarded(name, app.url))
            while [it.status for each in await g.services() for it in each.instances if it.id == name] != ["healthy"]:
                await anyio.sleep(0.05)
            with pytest.raises(MpregError) as failed:
                await g.request(name, 1)
            shown += failed.value, await client.services(name), await client.discover(name)
        with suppress(MpregError):
            await local.register(guarded("nobody", "http://127.0.0.1:1"))
            await g.request("nobody", 1)
        with pytest.raises(InvalidInputError, match="its credentials, which listings hide"):
            await local.register(structs.replace(local.clusters()[0], checks=()))
        assert f"/?key={MARK}-query".encode() in {it.head.target for it in app.requests}
        recordings = []
        for each in (g, r, local, leaf):
            shown += each.clusters(), each.counters(), each.health(), await each.services()
            recordings.append(read([line async for line in each.feature("recorder").recording()]))
        tasks.cancel_scope.cancel()
    assert leaks(f"{shown!r} {caplog.text}".encode()) == []
    for recording in recordings:
        replay = Replay(recording.frozen)
        replay.run(recording.segments)
        for it in (recording, structs.replace(recording, frozen=freeze(replay.core), segments=[])):
            copy = redact(it, b"a secret").recording
            assert leaks(copy.frozen + b"".join(segment.entries for segment in copy.segments)) == []
            (again := Replay(copy.frozen)).run(copy.segments)
            assert again.differs_ns is None
