"""Calls two servers of llama.cpp through a gateway, with OpenAI's SDK. Its retries are off.

    python contrib/benchmarks/real_models.py smol.gguf    # about 5 minutes

docs/model-serving.md shows how to get the model and the programs. Each server has four slots, and listens on loopback.

Cases:
  restart  Each server has a hub, and the gateway is at a third. One server is 150 ms away, at 10 Mbit/s, which needs
           root. Six generations run at all times, half of them streamed, while the servers and their hubs restart in
           turn. A generation is lost unless it has all its tokens.
  turns    Both servers are at one hub. Four requests run at all times, for twelve conversations of five turns. A later
           turn has found its cache if the server reports the whole previous prompt as cached.
"""

import argparse
import asyncio
import random
import sys
from asyncio.subprocess import Process
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).parent))

from three_nodes.comparison import Table
from three_nodes.hubs import Hubs, Place, Setup
from three_nodes.load import together
from three_nodes.regions import Site, distant_regions
from three_nodes.trio import START_S, free_ports, program

from mpreg_core import MpregError, models_in

ENTRY = Place("us", "global")
REGIONS = (Place("us", "regional", ENTRY.id), Place("eu", "regional", ENTRY.id))

SLOTS, GENERATIONS, TOKENS = 4, 300, 24
CONVERSATIONS, TURNS = 12, 5
WORDS = "tea river stone cloud garden window letter bridge winter market apple candle forest harbor".split()  # noqa: SIM905


class Federation(Hubs):
    """Hubs, and the servers that `mpreg serve --openai` runs at them."""

    def __init__(self, model: Path, places: Sequence[Place], balancer: str, sites: Mapping[str, Site]) -> None:
        from openai import AsyncOpenAI  # --help needs none

        super().__init__(places, Setup(is_secure=False), sites)
        self._model, self._balancer, (self._gateway,) = model, balancer, free_ports(1)
        self.sdk = AsyncOpenAI(base_url=f"http://127.0.0.1:{self._gateway}/v1", api_key="none", max_retries=0)
        self.stack.push_async_callback(self.sdk.close)

    async def serve(self, place: Place, port: int) -> Process:
        """Start a server. It is stopped before its hub."""
        process = await self.spawn(
            *self._sites[place.id].prefix, program("mpreg", "make install"), "serve", "llm", "--openai",
            "--streams", str(SLOTS), "--hub", self.hubs[place.id].address, "--host", "127.0.0.1", "--port", str(port),
            "--", program("llama-server", "conda install -c conda-forge llama.cpp"), "-m", str(self._model),
            "--alias", "smol", "--port", str(port), "-np", str(SLOTS), "-t", "1",
        )  # fmt: skip
        self.stack.push_async_callback(stop, process)
        return process

    async def until_two_serve(self) -> None:
        """Wait until the hub of the gateway knows two servers with the model."""
        async with asyncio.timeout(START_S), self.client(ENTRY.id) as client:
            while True:
                with suppress(MpregError):
                    instances = [each for it in (await client.catalog("llm")).services for each in it.instances]
                    if sum(it.is_available and bool(models_in(it.tags)) for it in instances) == 2:
                        return
                await asyncio.sleep(0.2)

    async def restart(self, place: Place, server: Process, port: int) -> Process:
        """Stop a server and its hub, and start both again."""
        await stop(server)
        await stop(next(it for it in self.processes if it.pid == self.hubs[place.id].pid))
        await self.start_hub(place)
        server = await self.serve(place, port)
        await self.until_two_serve()
        return server

    def _config(self, place: Place) -> dict[str, Any]:
        gateway = {"host": "127.0.0.1", "port": self._gateway, "routes": ["openai"]}
        return super()._config(place) | {
            "balancer": {"strategy": self._balancer},
            "plugins": {"options": {"gateway": gateway} if place == ENTRY else {}},
            "security": {"strangers_are_nodes": True, "authentication": {"method": "none"}},  # only the test bed
        }


async def stop(process: Process) -> None:
    """Send SIGTERM, and wait."""
    with suppress(ProcessLookupError):
        process.terminate()
    await process.wait()


async def generate(sdk: Any, *, is_streamed: bool) -> int:
    """Return the number of tokens that a generation has reported at its end."""
    messages = [{"role": "user", "content": "Tell a story."}]
    asked = {"model": "smol", "messages": messages, "max_tokens": TOKENS, "extra_body": {"ignore_eos": True}}
    if not is_streamed:
        return (await sdk.chat.completions.create(**asked)).usage.completion_tokens
    chunks = await sdk.chat.completions.create(**asked, stream=True, stream_options={"include_usage": True})
    return sum([it.usage.completion_tokens async for it in chunks if it.usage])


async def restart(model: Path, sites: Mapping[str, Site], table: Table) -> None:
    """Restart both regions again and again, until enough generations have ended."""
    counts, is_done = Counter[str](), False

    async def lane(number: int) -> None:
        while not is_done:
            try:
                tokens = await generate(federation.sdk, is_streamed=number % 2 == 0)
            except Exception as error:
                tokens = 0
                print(f"lost: {error!r}", flush=True)
            counts.update({"generations": 1, "lost": tokens != TOKENS})

    async with Federation(model, (ENTRY, *REGIONS), "nearest", sites) as federation, asyncio.TaskGroup() as tasks:
        ports = dict(zip(REGIONS, free_ports(2), strict=True))
        servers = {place: await federation.serve(place, port) for place, port in ports.items()}
        await federation.until_two_serve()
        tasks.create_task(together(map(lane, range(6))))
        while counts["generations"] < GENERATIONS:
            for place, port in ports.items():
                await asyncio.sleep(5)  # so that the last one has its load again
                servers[place] = await federation.restart(place, servers[place], port)
                counts["restarts"] += 1
        is_done = True
    for name, count in counts.items():
        table.add(f"restart: {name}", "nearest", count, is_peer=False)


async def turns(model: Path, balancer: str, table: Table) -> None:
    """Each request goes on with a random conversation that has none running."""
    rng, found = random.Random(1), list[bool]()
    system = {"role": "system", "content": "You are a patient storyteller. Use the words that you are given."}
    waiting = [([system], 0) for _ in range(CONVERSATIONS)]  # the messages, and the tokens of the previous prompt

    async def lane() -> None:
        while waiting:
            messages, before = waiting.pop(rng.randrange(len(waiting)))
            messages.append({"role": "user", "content": " ".join(rng.choices(WORDS, k=30 if before else 150))})
            reply = await federation.sdk.chat.completions.create(model="smol", messages=messages, max_tokens=TOKENS)
            if before:
                found.append(reply.usage.prompt_tokens_details.cached_tokens >= before - 1)
            messages.append({"role": "assistant", "content": reply.choices[0].message.content})
            if len(messages) < 2 * TURNS:
                waiting.append((messages, reply.usage.prompt_tokens))

    async with Federation(model, (ENTRY,), balancer, {}) as federation:
        for port in free_ports(2):
            await federation.serve(ENTRY, port)
        await federation.until_two_serve()
        await together(lane() for _ in range(SLOTS))
    table.add("turns: found their cache, %", balancer, 100 * sum(found) / len(found), is_peer=False)


def main() -> None:
    """Parse the command line, and measure."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", type=Path, help="a GGUF file")
    parser.add_argument("--cases", nargs="+", choices=("restart", "turns"), default=("restart", "turns"))
    parser.add_argument("--runs", type=int, default=1, help="(default: %(default)s)")
    options, table = parser.parse_args(), Table()
    for case in [*options.cases] * options.runs:
        if case == "restart":
            with distant_regions(("us", "eu"), 150, mbit=10) as network:
                asyncio.run(restart(options.model, network.sites, table))
        else:
            for balancer in ("nearest", "prefix"):
                asyncio.run(turns(options.model, balancer, table))
    table.print()


if __name__ == "__main__":
    main()
