"""A hub hands on what others say of their recordings. A member that was taken over may say anything."""

from types import SimpleNamespace

import pytest

from mpreg_client.wire.opaque import frame_chunk
from mpreg_core import HandlerError
from mpreg_recorder import collector
from mpreg_recorder.collector import BEGIN, Collector

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("content", [b"x" * 400, b"x\n" * 200])
async def test_a_member_that_sends_without_an_end_is_cut_off(monkeypatch, content):
    monkeypatch.setattr(collector, "LINE_BYTES_MAX", 1_000)
    monkeypatch.setattr(collector, "RECORDING_BYTES_MAX", 10_000)
    asked = []

    async def request(service, payload, **how):
        asked.append(service)
        return SimpleNamespace(payload=None if service == BEGIN else frame_chunk(content))

    node = SimpleNamespace(request=request)
    hub = Collector(SimpleNamespace(node=node, serve=lambda service, handler: None), lambda: None)
    with pytest.raises(HandlerError, match="liar exceeds the size limit of a recording"):
        async for _ in hub.lines_of("liar"):
            pass
    assert len(asked) < 30
