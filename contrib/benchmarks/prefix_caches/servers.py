"""The program with the model servers of one region. Each has slots, a FIFO queue and a prefix cache, and only sleeps.

It reads a line with its `Order`, prints a line when it serves, and runs until it is killed.
"""

import asyncio
import json
import sys
from contextlib import AsyncExitStack, closing, suppress
from time import monotonic
from typing import Any
from zlib import crc32

import msgspec
import uvloop
from model_servers.sse import DONE, chunk
from three_nodes.trio import START_S

from mpreg_cli.services.proxy_options import models_check, proxy_options
from mpreg_client import Client, Cluster
from mpreg_testkit.traces.cache import PrefixCache
from prefix_caches.chat import BLOCK_CHARACTERS, PATH, SERVICE, read_body, read_head
from prefix_caches.workloads import BLOCK_TOKENS, CACHED_BLOCKS, OUTPUT_COST, SLOTS

STREAM_HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nTransfer-Encoding: chunked\r\n\r\n"
TOKEN_CHARACTERS = 16


class Order(msgspec.Struct, frozen=True):
    """There is a server at each of the `ports`. They register at `hub`, if there is one, perhaps as `--openai` does.

    Each first token takes `least_s` more than its prompt.
    """

    host: str
    ports: list[int]
    unit_s: float
    hub: str
    token: str
    is_openai: bool
    least_s: float = 0.0


class Instance:
    """As much of vLLM's API as the routers need."""

    def __init__(self, unit_s: float, least_s: float) -> None:
        self._least_s = least_s
        self._block_s, self._token_s = BLOCK_TOKENS * unit_s, OUTPUT_COST * unit_s
        self._slots = asyncio.Semaphore(SLOTS)
        self._cache = PrefixCache(CACHED_BLOCKS)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection. SGLang's router also tries gRPC on it, and uvloop refuses a write after its end."""
        with suppress(OSError, EOFError, ValueError, RuntimeError), closing(writer):
            while True:
                path, headers = await read_head(reader)
                body = json.loads(b"".join([it async for it in read_body(reader, headers)]) or b"{}")
                text = "".join(it["content"] for it in body.get("messages", ()))
                if path == PATH:
                    await self._generate(text, body.get("max_tokens") or body["max_completion_tokens"], writer)
                else:
                    writer.write(_response(path, text))

    async def _generate(self, text: str, tokens: int, writer: asyncio.StreamWriter) -> None:
        """The first token tells the cached blocks and the prefill's time. The others are one event, to save CPU."""
        blocks = [hash(text[at : at + BLOCK_CHARACTERS]) for at in range(0, len(text), BLOCK_CHARACTERS)]
        writer.write(STREAM_HEAD)
        async with self._slots:
            began_s, hits = monotonic(), self._cache.match(blocks)
            await asyncio.sleep((len(blocks) - hits) * self._block_s + self._token_s + self._least_s)
            self._cache.add(blocks)
            writer.write(_event({"role": "assistant", "content": f"{hits} {monotonic() - began_s:.6f}"}))
            await asyncio.sleep((tokens - 1) * self._token_s)
            writer.write(_event({}, "stop") + chunk(DONE + b"\n") + chunk(b""))


def _event(delta: dict[str, str], finish_reason: str | None = None) -> bytes:
    choice = {"index": 0, "delta": delta, "finish_reason": finish_reason}
    event = {"id": "1", "object": "chat.completion.chunk", "created": 1, "model": SERVICE, "choices": [choice]}
    return chunk(f"data: {json.dumps(event)}\n\n".encode())


def _response(path: str, text: str) -> bytes:
    reply: dict[str, Any] = {}
    if path == "/v1/models":
        reply = {"object": "list", "data": [{"id": SERVICE, "object": "model"}]}
    elif path == f"{PATH}/render":  # without it, vLLM's router silently ignores the caches
        parts = (text[at : at + TOKEN_CHARACTERS] for at in range(0, len(text), TOKEN_CHARACTERS))
        tokens = [crc32(it.encode()) % 100_000 for it in parts]
        reply = {"request_id": "1", "model": SERVICE, "sampling_params": {}, "token_ids": tokens}
    status, body = "200 OK" if reply or path == "/health" else "404 Not Found", json.dumps(reply)
    return f"HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


async def run(order: Order) -> None:
    """Start the servers, and register them."""
    async with AsyncExitStack() as stack:
        for port in order.ports:
            server = await asyncio.start_server(
                Instance(order.unit_s, order.least_s).serve, order.host, port, backlog=1024
            )
            stack.callback(server.close)
        if order.hub:
            client = await stack.enter_async_context(Client(order.hub, token=order.token, connect_timeout=START_S))
            for port in order.ports:
                url = f"http://{order.host}:{port}/"
                it = Cluster(id=f"gpu-{port}", services=(SERVICE,), endpoints=(url,), streams=SLOTS)
                if order.is_openai:
                    it = msgspec.structs.replace(
                        it, checks=(models_check(url),), proxy=proxy_options(True, False, None)
                    )
                await client.register(it)
        print("ready", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    uvloop.run(run(msgspec.json.decode(sys.stdin.readline(), type=Order)))
