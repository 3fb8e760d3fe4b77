"""Programs that put marks into each kind of call. The client's variables name their hub, their CA and their token.

`serve` runs the services, at the machine of its hub. `call FAR_HUB SCOPE` calls them, and ends once all has succeeded.
"""

import http.client
import json
import os
import socket
import ssl
import sys
from contextlib import suppress

import anyio
from applications import Application

from mpreg_client import Client, request_body, serving_body, tls_context
from mpreg_core import Cluster, ConfigError, HealthCheck, MpregError

SECRET = "5ecret-xq7Zk2"
"""In credentials, and in calls that only their two ends may read."""

VALUE = "va1ue-Jw93hT"
"""In what a viewer may read, such as keys and messages."""

GATEWAY_PORT, CONSUL_PORT = 8090, 8500
BODY = json.dumps(SECRET)


async def patiently(call):
    """Routes take a moment to spread, and pools to form."""
    with anyio.fail_after(60):
        while True:
            with suppress(MpregError, ConnectionError):
                return await call()
            await anyio.sleep(0.2)


async def serve():
    async def echo(request):
        return request.payload

    async def items(request):
        yield request.payload

    async def store(request, body):
        return b"".join([part async for part in body]).decode()

    async def fail(request):
        raise ValueError("no reason")

    async with Client() as client, serving_body(client, "store", store):
        for handler in (echo, items, fail):
            await client.serve(handler.__name__, handler)
        with Application(SECRET) as app:  # its responses are the mark
            url = f"{app.url.replace('://', f'://ann:{SECRET}@')}?key={SECRET}"
            check = HealthCheck(id="up", address=url, headers=(("x-key", SECRET),), interval=1)
            await client.register(Cluster(id="web-1", services=["web"], endpoints=[url], checks=[check]))
            await client.register(
                Cluster(id="raw-1", services=["raw"], endpoints=[app.url], tags={"raw-tunnels": "true"})
            )
            await anyio.sleep_forever()


async def by_client(client, far, scope):
    async def parts():
        yield SECRET.encode()

    async def streamed():
        return [item async for item in client.stream("items", SECRET)]

    for _ in range(30):  # enough for a shortcut
        assert (await patiently(lambda: client.request("echo", SECRET, headers={"x": SECRET}))).payload == SECRET
    assert await patiently(streamed) == [SECRET]
    assert (await patiently(lambda: request_body(client, "store", parts(), SECRET))).payload == SECRET
    assert (await patiently(lambda: client.request("web", SECRET))).payload == SECRET
    with suppress(MpregError):
        await client.request("fail", SECRET)
    async with far.subscribe("news") as news:
        await patiently(lambda: client.publish("news", VALUE, at_least_once=True))
        await client.publish("news", VALUE)
        assert (await anext(aiter(news))).payload == VALUE
    for kind in ("eventual", "linearizable"):
        await patiently(lambda kind=kind: client.state.put(kind, VALUE, consistency=kind))
        async for value in far.state.watch(kind):
            assert value == VALUE
            break
    await client.propose("proposed", VALUE)
    await patiently(lambda: client.queue("jobs", scope=scope).put(VALUE))
    async with far.queue("jobs", scope=scope).work() as jobs, far.lock(VALUE, scope=scope):
        await (await anext(aiter(jobs))).ack()


async def by_http(host, token):
    context, bearer = ssl.create_default_context(cafile=os.environ["MPREG_CA_FILE"]), f"Bearer {token}"

    async def send(port, method, path, body=None, **headers):
        connection = http.client.HTTPSConnection(host, port, context=context, timeout=20)
        connection.request(method, path, body, {"authorization": bearer, "content-type": "application/json", **headers})
        if (response := connection.getresponse()).status >= 300:
            raise ConnectionError(response.read())
        return response.read().decode()

    await send(8080, "PUT", "/api/state/by-http", json.dumps({"value": VALUE}))
    assert SECRET in await send(8080, "POST", "/api/requests", json.dumps({"service": "echo", "payload": SECRET}))
    await send(9090, "GET", "/metrics")
    await send(CONSUL_PORT, "GET", "/v1/health/service/web")
    web = {"host": "web.service.mpreg", "cookie": f"session={SECRET}"}
    assert await patiently(lambda: send(GATEWAY_PORT, "POST", f"/{SECRET}", BODY, **web)) == BODY
    with context.wrap_socket(socket.create_connection((host, GATEWAY_PORT), 20), server_hostname=host) as tunnel:
        tunnel.sendall(f"CONNECT raw.service.mpreg:80 HTTP/1.0\r\nProxy-Authorization: {bearer}\r\n\r\n".encode())
        assert b" 200 " in tunnel.recv(999)
        tunnel.sendall(f"\0 {SECRET}\r\n\r\n".encode())
        assert tunnel.recv(999)


async def call(far_hub, scope):
    token, tls = os.environ["MPREG_TOKEN"], tls_context(os.environ["MPREG_CA_FILE"])
    async with Client() as client, Client(far_hub, token=token, tls=tls) as far:
        await by_client(client, far, scope)
    await by_http(os.environ["MPREG_HUBS"].partition(":")[0], token)
    del os.environ["MPREG_CA_FILE"]
    with suppress(ConfigError):
        async with Client():
            sys.exit("a client has sent its token without TLS")


if __name__ == "__main__":
    anyio.run({"serve": serve, "call": call}[sys.argv[1]], *sys.argv[2:])
