"""grpcio and Node, each in its own process, reach a service through the proxy in `http_proxy`."""

import shutil
import sys
from importlib.util import find_spec

import anyio
import pytest
from outside_programs import ENV

from mpreg_core import Cluster

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.parametrize("path", ["own", "hubs"])]

GRPC = """
import grpc
from concurrent.futures import ThreadPoolExecutor

methods = {
    "Upper": grpc.stream_stream_rpc_method_handler(lambda parts, _: (it.upper() for it in parts)),
    "Fail": grpc.unary_unary_rpc_method_handler(lambda _, call: call.abort(grpc.StatusCode.NOT_FOUND, "none")),
}
server = grpc.server(ThreadPoolExecutor(2), [grpc.method_handlers_generic_handler("Words", methods)])
port = server.add_insecure_port("127.0.0.1:0")
server.start()
print(port, flush=True)
input()
with grpc.insecure_channel("words.service.mpreg:80") as channel:
    parts = channel.stream_stream("/Words/Upper")(iter([b"a", b"b" * 1_000_000]), timeout=40, wait_for_ready=True)
    print(list(parts) == [b"A", b"B" * 1_000_000], channel.unary_unary("/Words/Fail").future(b"").code().name)
server.stop(0).wait()
"""

NODE = """
const http = require("http");
http.request(process.env.http_proxy, {method: "CONNECT", path: "web.service.mpreg:80"}).on("connect", (_, socket) => {
    const options = {createConnection: () => socket, headers: {"X-Forwarded-For": "forged"}};
    http.get("http://web.service.mpreg/", options, response => response.pipe(process.stdout));
}).end();
"""


def environment(it):
    return {**ENV, "http_proxy": f"http://127.0.0.1:{it.port}"}


@pytest.mark.skipif(find_spec("grpc") is None, reason="grpcio is not installed (dependency group servers)")
async def test_grpc_streams_and_statuses_pass(site, path):
    command = [sys.executable, "-c", GRPC]
    async with site(path) as it, await anyio.open_process(command, env=environment(it), stderr=None) as program:
        endpoint = f"http://127.0.0.1:{int(await program.stdout.receive())}"
        await it.hub.api.register(Cluster(id="words-1", services=["words"], endpoints=[endpoint]))
        await program.stdin.send(b"\n")
        assert b"".join([data async for data in program.stdout]) == b"True NOT_FOUND\n"


@pytest.mark.skipif(shutil.which("node") is None, reason="node is not installed (Debian: nodejs)")
async def test_nodes_request_in_a_tunnel_has_its_real_address(site, path):
    async with site(path) as it:
        done = await anyio.run_process(["node", "-e", NODE], env=environment(it))
        assert (done.stdout, it.app.requests[0].values("x-forwarded-for")) == (b"web-1", ["127.0.0.1"])
