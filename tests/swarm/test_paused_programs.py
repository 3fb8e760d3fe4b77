"""A process that cannot run, as while a model holds the GIL, does not take that time for its peer's silence."""

import anyio
import pytest
from swarm.federation import formed
from swarm.plan import calm

from mpreg_client import MpregError, request_body, serving_body

pytestmark = pytest.mark.slow


class Programs:
    """A server and a caller at two hubs. `got` has the caller's items, and `end` is "ok" or its error."""

    def __init__(self, federation):
        self.federation, self.got, self.end = federation, [], None
        self.server = federation.client("server", federation.hubs[-1:])
        self.caller = federation.client("caller", federation.hubs[:1])
        assert federation.wait(lambda: self.server.is_running and self.caller.is_running, 5)

    def stream(self, timeout_s, gap_s=12):
        async def rows(request):
            for number in range(4):
                yield number
                await anyio.sleep(gap_s)

        async def read():
            async for item in self.caller.api.stream("rows", None, timeout=timeout_s):
                self.got.append(item)

        self.federation.call(self.server, lambda api: api.serve("rows", rows))
        self.begin(read)

    def begin(self, call):
        async def run():
            await anyio.sleep(2)
            try:
                await call()
                self.end = "ok"
            except MpregError as error:
                self.end = error.message

        self.caller.process.spawn(run)
        assert self.federation.wait(lambda: self.got, 10)

    def pause(self, names, for_s):
        processes = [getattr(self, it).process for it in names.split()]
        for it in processes:
            it.pause()
        self.federation.world.run(for_s)
        for it in processes:
            it.resume()
        assert self.federation.wait(lambda: self.end, 90)


@pytest.fixture
def programs(tmp_path):
    with formed(calm(0, "quorum", "hubs:2", {}), tmp_path, lambda record: None) as federation:
        yield Programs(federation)


@pytest.mark.parametrize("after_s", [0.1, 9.5])
@pytest.mark.parametrize(
    ("who", "for_s", "timeout_s"),
    [("server", 31, 80), ("server", 49, 80), ("server caller", 49, 20), ("caller", 19, 15)],
)
def test_a_stream_outlasts_a_pause(programs, who, for_s, timeout_s, after_s):
    programs.stream(timeout_s)
    programs.federation.world.run(after_s)
    programs.pause(who, for_s)
    assert (programs.end, programs.got) == ("ok", [0, 1, 2, 3])


@pytest.mark.parametrize(
    ("who", "for_s", "says"),
    [
        ("server", 80, "its instance has sent nothing"),
        ("caller", 42, "has lost its caller"),
        ("caller", 80, "has lost its caller"),
    ],
)
def test_the_error_names_the_side_that_paused_for_too_long(programs, who, for_s, says):
    programs.stream(None, gap_s=100)
    programs.pause(who, for_s)
    assert says in programs.end


def test_an_upload_outlasts_a_pause_of_its_server(programs):
    async def store(request, parts):
        async for part in parts:
            programs.got.append(part)

    async def serve():
        async with serving_body(programs.server.api, "store", store):
            await anyio.sleep_forever()

    async def parts():
        yield b"a"
        await anyio.sleep(28)
        yield b"b"

    programs.server.process.spawn(serve)
    programs.begin(lambda: request_body(programs.caller.api, "store", parts(), timeout=80))
    programs.pause("server", 42)
    assert (programs.end, programs.got) == ("ok", [b"a", b"b"])
