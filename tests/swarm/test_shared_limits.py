"""Services that share a limit. The hubs and clients are whole, as in the swarm."""

from contextlib import asynccontextmanager
from functools import partial

import anyio
import pytest
from swarm.federation import formed
from swarm.plan import calm
from swarm.slots import miscounts

from mpreg_client import SharedLimit, request_body, serving_body
from mpreg_node.features.requests.capacity.shared_limits import SharedLimits

pytestmark = pytest.mark.slow

KINDS = ("request", "stream", "body")


@pytest.fixture
def federation(tmp_path):
    with formed(calm(0, "quorum", "hubs:2", {}), tmp_path, lambda record: None) as made:
        yield made
        assert not [it for hub in made.hubs for it in hub.look(miscounts)]


def client_at(hub):
    client = hub.federation.client(f"client-{len(hub.federation.clients)}", [hub])
    assert hub.federation.wait(lambda: client.is_running, 5)
    return client


class Gpu:
    """Serves each kind of call, which takes a second."""

    def __init__(self, host, slots):
        self.started, self.running, self.most = [], 0, 0
        host.process.spawn(partial(self.serve, host.api, SharedLimit(slots)))
        host.federation.world.run(2)

    async def serve(self, api, limit):
        await api.serve("request", self.reply, concurrency=limit)
        await api.serve("stream", self.stream, concurrency=limit)
        async with serving_body(api, "body", self.reply, concurrency=limit):
            await anyio.sleep_forever()

    @asynccontextmanager
    async def slot(self, request):
        self.started.append(request.payload)
        self.running, self.most = self.running + 1, max(self.most, self.running + 1)
        yield
        await anyio.sleep(1)
        self.running -= 1

    async def reply(self, request, parts=None):
        async with self.slot(request):
            return 1

    async def stream(self, request):
        async with self.slot(request):
            yield 1


def call_all(host, kinds, priorities=None):
    """Begin the calls one after the other, and return the seconds until the last one has ended."""

    async def call(api, kind):
        how = {"timeout": 40, "priority": (priorities or {}).get(kind)}
        if kind == "stream":
            assert [it async for it in api.stream(kind, kind, **how)] == [1]
        else:
            await (api.request(kind, kind, **how) if kind == "request" else request_body(api, kind, b"", kind, **how))

    async def run(api):
        begun_s = anyio.current_time()
        async with anyio.create_task_group() as tasks:
            for kind in kinds:
                tasks.start_soon(call, api, kind)
                await anyio.sleep(0.01)
        return anyio.current_time() - begun_s

    return host.federation.call(host, run)


@pytest.mark.parametrize("server", ["client", "node", "client of a hub that knows no shared limits"])
def test_all_kinds_of_calls_keep_one_limit_and_leave_no_slot_idle(federation, monkeypatch, server):
    if "hub" in server:
        monkeypatch.setattr(SharedLimits, "assign", lambda *arguments: None)
    hub = federation.hubs[0]
    gpu = Gpu(hub if server == "node" else client_at(hub), 2)
    assert call_all(client_at(hub), KINDS * 4) < 6.2
    assert (gpu.most, len(gpu.started)) == (2, 12)


def test_a_call_goes_to_the_instance_whose_shared_slot_is_free(federation):
    near, far = federation.hubs
    gpus = [Gpu(client_at(it), 1) for it in (near, near, far)]
    assert call_all(client_at(near), KINDS) < 1.9
    assert [len(it.started) for it in gpus] == [1, 1, 1]


@pytest.mark.parametrize(
    ("priorities", "order"), [({}, "rrsrsrs"), ({"request": -1}, "rsssrrr"), ({"stream": -1}, "rrrrsss")]
)
def test_services_take_turns_within_a_priority(federation, priorities, order):
    gpu = Gpu(client_at(federation.hubs[0]), 1)
    call_all(client_at(federation.hubs[0]), ["request"] * 4 + ["stream"] * 3, priorities)
    assert "".join(it[0] for it in gpu.started) == order
