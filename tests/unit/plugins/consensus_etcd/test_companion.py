"""The companion without etcd: how it waits after errors, and what it puts into one request."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import anyio
import pytest
from etcd_members import record

from mpreg_consensus_etcd import companion as module
from mpreg_consensus_etcd.companion import BATCH_BYTES_MAX, BATCH_MAX, RETRY_S, Companion
from mpreg_consensus_etcd.gateway import EtcdError, Gateway, RangeResponse
from mpreg_consensus_etcd.messages import Failure, Write
from mpreg_consensus_etcd.options import EtcdOptions
from mpreg_core import CompanionContext

pytestmark = pytest.mark.anyio


class Busy:
    """An etcd that has too much to do."""

    at = connects = 0

    async def call(self, path, body, kind):
        raise EtcdError("it is overloaded")


def busy():
    heard = []
    made = Companion(CompanionContext("n", "f", "p", None, heard.append), Busy(), "/mpreg")
    made.heard = heard
    return made


async def test_after_each_error_the_next_try_comes_later(monkeypatch):
    companion = busy()
    slept = []

    async def sleep(seconds):
        slept.append(seconds)
        companion._writes["k"] = None  # the engine asks again

        if len(slept) == 12:
            tasks.cancel_scope.cancel()
            await anyio.lowlevel.checkpoint()

    monkeypatch.setattr(module, "random", lambda: 0.5)
    monkeypatch.setattr(module.anyio, "sleep", sleep)
    companion._writes["k"] = None
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(companion._write)
    assert slept[:4] == [RETRY_S.first, 2 * RETRY_S.first, 4 * RETRY_S.first, 8 * RETRY_S.first]
    assert slept[-1] == RETRY_S.limit
    assert set(companion.heard) == {Failure("it is overloaded", writing=True)}


class Website(BaseHTTPRequestHandler):
    def do_POST(self):
        self.send_response(200)
        self.send_header("content-length", "6")
        self.end_headers()
        self.wfile.write(b"<html>")

    def log_message(self, *words):
        pass


@pytest.mark.slow
async def test_an_endpoint_that_is_no_etcd_is_told():
    with HTTPServer(("127.0.0.1", 0), Website) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        async with Gateway(EtcdOptions(endpoints=(f"http://127.0.0.1:{server.server_port}",))) as gateway:
            with pytest.raises(EtcdError, match="the endpoint is not etcd"):
                await gateway.call("/v3/kv/range", {}, RangeResponse)
        server.shutdown()


async def test_a_request_has_no_more_writes_than_etcd_takes():
    companion = busy()
    for number in range(BATCH_MAX + 1):
        companion._writes[f"k{number}"] = Write(0, record(f"k{number}"))
    assert [len(companion._batch()), len(companion._batch())] == [BATCH_MAX, 1]
    for number in range(6):
        companion._writes[f"k{number}"] = Write(0, record(f"k{number}", b"x" * (BATCH_BYTES_MAX // 4)))
    assert [len(companion._batch()), len(companion._batch())] == [4, 2]
    companion._writes["k"] = Write(0, record("k", b"x" * (BATCH_BYTES_MAX + 1)))
    assert len(companion._batch()) == 1


async def test_a_large_write_is_not_sent_again_while_it_is_on_its_way(monkeypatch):
    companion, sent, arrived = busy(), [], anyio.Event()
    write = Write(0, record("k", bytes(100_000)))

    async def commit(writes):
        sent.extend(writes)
        await arrived.wait()

    monkeypatch.setattr(companion, "_commit", commit)
    async with anyio.create_task_group() as tasks:
        for _ in range(3):
            companion._dispatch(tasks, write)
            await anyio.lowlevel.checkpoint()
        arrived.set()
    assert sent == [write]
