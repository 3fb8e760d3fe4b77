"""The program with the callers of one region or tenant. It sends each request at its time, in an open loop.

It reads a line with its `Order`, and prints a line when the router is warm. It then reads the time at which to begin,
and prints the list of its `Result`s.
"""

import asyncio
import json
import sys
from collections.abc import Sequence
from time import monotonic

import msgspec
import uvloop
from model_servers.sse import DONE, HttpError
from three_nodes.trio import START_S

from mpreg_core import affinity_of
from prefix_caches.chat import BLOCK_CHARACTERS, PATH, SERVICE, prompt_of, read_body, read_head
from prefix_caches.workloads import Request

IDLE_S_MAX = 2.0
"""A connection is used again only after a short pause, as by OpenAI's client."""

SETTLE_S = 3.0
"""Routers add their instances in the background, and hubs learn of each other's."""

WARM_UP_ROUNDS = 4
FAILURES = (HttpError, OSError, EOFError, ValueError)


class Order(msgspec.Struct, frozen=True):
    """The router is at `port` of loopback, and has `instances` in this region."""

    port: int
    instances: int
    requests: Sequence[Request]
    timeout_s: float
    has_affinity: bool
    token: str


class Result(msgspec.Struct, frozen=True):
    """A request that was sent `lag_s` late. If it has an `error`, its first token counts as due at the timeout."""

    blocks: int
    lag_s: float
    first_s: float
    prefill_s: float = 0.0
    hits: int = 0
    error: str = ""


class Caller:
    """The connections to a router."""

    def __init__(self, order: Order) -> None:
        self._order = order
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter, float]] = []

    async def warm_up(self) -> None:
        """Wait until the router serves, and give it a few requests for each instance. Raises `TimeoutError`."""
        async with asyncio.timeout(START_S):
            while (await self._result(Request(0, [-1, -2], 1), monotonic())).error:
                await asyncio.sleep(0.25)
        await asyncio.sleep(SETTLE_S)
        for turn in range(WARM_UP_ROUNDS):
            prompts = (prompt_of([(self._order.port, turn, it), "warm"]) for it in range(self._order.instances))
            await asyncio.wait_for(asyncio.gather(*(self.chat(it, 1) for it in prompts)), START_S)

    async def replay(self, start_s: float) -> list[Result]:
        """Send the requests of the order."""
        calls = []
        for it in self._order.requests:
            if (early_s := start_s + it.timestamp - monotonic()) > 0:
                await asyncio.sleep(early_s)
            calls.append(asyncio.create_task(self._result(it, start_s + it.timestamp)))
        return await asyncio.gather(*calls)

    async def _result(self, request: Request, due_s: float) -> Result:
        blocks, lag_s = len(request.hash_ids), monotonic() - due_s
        try:
            async with asyncio.timeout(self._order.timeout_s):
                first_s, token = await self.chat(prompt_of(request.hash_ids), max(1, request.output_length))
        except FAILURES as error:
            return Result(blocks, lag_s, self._order.timeout_s, error=getattr(error, "code", type(error).__name__))
        hits, prefill_s = token.split()
        return Result(blocks, lag_s, first_s, float(prefill_s), int(hits))

    async def chat(self, prompt: str, tokens: int) -> tuple[float, str]:
        """Make a whole call, and return the time to its first token, and that token. Raises `FAILURES`."""
        began_s, first_s, body = monotonic(), 0.0, b""
        reader, writer = await self._connection()
        try:
            writer.write(self._request(prompt, tokens))
            status, headers = await read_head(reader)
            if status != "200":
                raise HttpError(status)
            async for part in read_body(reader, headers):
                body += part
                if not first_s and b"\n\n" in body:
                    first_s = monotonic() - began_s
            if DONE not in body:
                raise HttpError("cut")
        except BaseException:
            writer.close()
            raise
        if headers.get("connection") == "close":
            writer.close()
        else:
            self._idle.append((reader, writer, monotonic()))
        event = json.loads(body.partition(b"\n\n")[0].removeprefix(b"data: "))
        return first_s, event["choices"][0]["delta"]["content"]

    async def _connection(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        while self._idle:
            reader, writer, since_s = self._idle.pop()
            if monotonic() - since_s < IDLE_S_MAX and not reader.at_eof():
                return reader, writer
            writer.close()
        return await asyncio.open_connection("127.0.0.1", self._order.port)

    def _request(self, prompt: str, tokens: int) -> bytes:
        texts = {"system": prompt[:BLOCK_CHARACTERS], "user": prompt[BLOCK_CHARACTERS:]}
        messages = [{"role": role, "content": text} for role, text in texts.items()]
        body = json.dumps({"model": SERVICE, "stream": True, "max_tokens": tokens, "messages": messages})
        head = [f"POST {PATH} HTTP/1.1", f"Host: {SERVICE}.service.mpreg", "Content-Type: application/json"]
        if self._order.has_affinity:
            head.append(f"X-Mpreg-Affinity: {affinity_of(prompt)}")
        if self._order.token:
            head.append(f"Authorization: Bearer {self._order.token}")
        return "\r\n".join((*head, f"Content-Length: {len(body)}", "", body)).encode()


async def run(order: Order) -> None:
    """Warm up, wait for the time to begin, and replay."""
    caller = Caller(order)
    await caller.warm_up()
    print("ready", flush=True)
    print(msgspec.json.encode(await caller.replay(float(sys.stdin.readline()))).decode())


if __name__ == "__main__":
    uvloop.run(run(msgspec.json.decode(sys.stdin.readline(), type=Order)))
