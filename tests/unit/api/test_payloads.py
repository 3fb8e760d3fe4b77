"""What is sent is what arrives, on every way: JSON as JSON, a text as a text, bytes as bytes."""

import json
import threading
from base64 import b64decode, b64encode
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from math import nan

import anyio
import httpx2
import pytest
from anyio.from_thread import start_blocking_portal
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from mpreg_client import Client, request_body, serving_body
from mpreg_core.api.clusters import Cluster
from mpreg_core.errors import HandlerError, InvalidInputError
from mpreg_node.api.node import Node
from mpreg_node.config.load import read_config

pytestmark = pytest.mark.slow

PLANES = ("gossip", "membership", "consensus", "routing")
SCALARS = (
    st.none() | st.booleans() | st.integers(-(2**63), 2**63 - 1) | st.floats(allow_nan=False, allow_infinity=False)
)
JSON = st.recursive(
    SCALARS | st.text(),
    lambda inside: st.lists(inside, max_size=4) | st.dictionaries(st.text(), inside, max_size=4),
    max_leaves=8,
)


class Mirror(BaseHTTPRequestHandler):
    """An endpoint that answers what it was sent, in the type that it was sent in."""

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.send_header("content-type", self.headers["content-type"])
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *args):
        """Nothing."""


@pytest.fixture(scope="module")
def endpoint():
    with ThreadingHTTPServer(("127.0.0.1", 0), Mirror) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()
        thread.join()


async def echo(request):
    return request.payload


async def echo_after_body(request, body):
    async for _ in body:
        pass
    return request.payload


class Ways:
    """A hub with its HTTP API, and a client of it."""

    def __init__(self, node, client, http):
        self.node, self.client, self.http = node, client, http

    async def all(self, payload):
        """What arrives of a payload, by the way that it took."""
        arrived = {}
        for name, asker in (("node", self.node), ("client", self.client)):
            for service in ("at-node", "at-client", "at-endpoint"):
                arrived[f"{name} asks {service}"] = (await asker.request(service, payload)).payload
            arrived[f"{name} asks with a body"] = (await request_body(asker, "body", b"x", payload)).payload
            for at_least_once in (False, True):
                found = await self._published(asker, payload, at_least_once=at_least_once)
                arrived |= {f"{name} publishes, {at_least_once=}, {way}": each for way, each in found.items()}
        marked = {"payload_base64": b64encode(payload).decode()} if isinstance(payload, bytes) else {"payload": payload}
        arrived["HTTP request"] = _marked(await self._post("/api/requests", {"service": "at-client", **marked}))
        arrived["HTTP publish"] = _marked(await self._post("/api/messages", {"topic": "t.http", **marked}))
        return arrived

    async def _published(self, publisher, payload, *, at_least_once):
        async with (
            self.node.subscribe("t.*") as at_node,
            self.client.subscribe("t.*") as at_client,
            self.client.subscribe("t.*", queue="q") as in_queue,
        ):
            sent = await publisher.publish("t.x", payload, at_least_once=at_least_once)
            came = {
                "to a node": await anext(at_node),
                "to a client": await anext(at_client),
                "to a queue": await anext(in_queue),
            }
        return {"back": sent.payload} | {way: message.payload for way, message in came.items()}

    async def _post(self, path, body):
        answer = await self.http.post(path, content=json.dumps(body), headers={"content-type": "application/json"})
        assert answer.status_code == 200, answer.text
        return answer.json()


def _marked(answer):
    return answer["payload"] if "payload" in answer else b64decode(answer["payload_base64"])


@asynccontextmanager
async def a_hub(endpoint):
    data = {
        "node": {"id": "hub", "hub_tier": "local", "region": "eu"},
        "network": {"listen_host": "127.0.0.1", "listen_port": 0} | {f"{plane}_port": 0 for plane in PLANES},
        "monitoring": {"metrics_enabled": False},
    }
    config, problems = read_config(data=data, env={})
    assert not problems
    hub = Node(config, services=True)
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(hub)
        client = await stack.enter_async_context(Client(node.status().node.routing))
        http = await stack.enter_async_context(httpx2.AsyncClient(base_url=f"http://{hub.served['http']}"))
        await node.serve("at-node", echo)
        await client.serve("at-client", echo)
        await node.register(Cluster(id="shop", services=("at-endpoint",), endpoints=(endpoint,)))
        await stack.enter_async_context(serving_body(client, "body", echo_after_body))
        yield Ways(node, client, http)


@pytest.fixture(scope="module")
def ways(endpoint):
    """Calls `Ways.all`, in a loop of its own that lives as long as this file's tests."""
    with start_blocking_portal() as portal, portal.wrap_async_context_manager(a_hub(endpoint)) as hub:
        yield lambda act: portal.call(act, hub)


@settings(max_examples=25, deadline=None, suppress_health_check=[HealthCheck.too_slow])
@given(JSON | st.binary())
@example(b"\x89PNG\xff")
@example(b"")
@example(b"\0")
@example(b'{"a": 1}')
@example("iVBORw0=")
def test_a_payload_arrives_as_it_was_sent_on_every_way(ways, payload):
    async def act(hub):
        with anyio.fail_after(20):
            return await hub.all(payload)

    arrived = ways(act)
    assert {way: repr(each) for way, each in arrived.items()} == dict.fromkeys(arrived, repr(payload))


@dataclass
class Measured:
    celsius: float


@pytest.mark.parametrize(
    "payload", [{"name": "x.png", "data": b"\x89PNG"}, [[{"deep": bytearray(b"x")}]], object(), Measured(nan)]
)
def test_what_json_cannot_hold_is_refused_not_changed(ways, payload):
    async def refused(act, match="expected a payload of JSON or of bytes alone"):
        with pytest.raises(InvalidInputError, match=match):
            await act

    async def act(hub):
        async def answer(request):
            return payload

        for each in (hub.node, hub.client):
            await refused(each.request("at-node", payload))
            await refused(each.publish("t.x", payload))
            await refused(request_body(each, "body", [], payload))
        await refused(hub.node.state.put("k", payload, scope="pool"), "expected a JSON value")
        await refused(hub.node.propose("k", payload, scope="pool"), "expected a JSON value")
        await hub.node.serve("wrong", answer)
        with pytest.raises(HandlerError, match="expected a payload of JSON or of bytes alone"):
            await hub.client.request("wrong", 1)

    ways(act)
