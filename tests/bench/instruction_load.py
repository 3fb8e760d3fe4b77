"""The load of `test_instructions_bench.py`. It runs with the client library of any release that has queues.

    python instruction_load.py ADDRESS [TOKEN]

For each line `WORKLOAD COUNT` on standard input, it does that work and prints `done`.
"""

import asyncio
import sys

from mpreg_client import Client

IN_FLIGHT = 64
PAYLOAD = "x" * 126
TIMEOUT_S = 120
SERVICES = [f"team-{slot}.orders.echo" for slot in range(IN_FLIGHT)]
"""For the workload `services`, which needs a token."""
TRACE = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
HEADERS = {"tenant": "acme", "request-id": "7c9e6679-7425-40de-944b-e07fc1f90ae7", "locale": "en-GB"}
SLOW_IN_FLIGHT = 640
"""For the workload `slow`, so that many requests share the hub's periodic work."""


async def echo(request):
    return request.payload


async def slow_echo(request):
    await asyncio.sleep(1)
    return request.payload


async def main(address, token=""):
    async with (
        Client(address, token=token, connect_timeout=TIMEOUT_S) as server,
        Client(address, token=token) as client,
    ):
        await server.serve("echo", echo, timeout=TIMEOUT_S)
        for service in SERVICES if token else ():
            await server.serve(service, echo, timeout=TIMEOUT_S)
        queue = client.queue("jobs", scope="pool")
        async with queue.work(ahead=IN_FLIGHT) as jobs:
            fetching = asyncio.Lock()

            async def job(slot):
                await queue.put(PAYLOAD)
                async with fetching:
                    fetched = await anext(jobs)
                await fetched.ack()

            workloads = {
                "request": lambda slot: client.request("echo", PAYLOAD, timeout=TIMEOUT_S),
                "services": lambda slot: client.request(SERVICES[slot], PAYLOAD, timeout=TIMEOUT_S),
                "traced": lambda slot: client.request("echo", PAYLOAD, timeout=TIMEOUT_S, trace=TRACE, headers=HEADERS),
                "keyed": lambda slot: client.request("echo", PAYLOAD, timeout=TIMEOUT_S, key=f"user-{slot}"),
                "slow": lambda slot: client.request("slow", PAYLOAD, timeout=TIMEOUT_S),
                "eventual": lambda slot: client.state.put(f"e{slot}", PAYLOAD, timeout=TIMEOUT_S),
                "linearizable": lambda slot: client.state.put(
                    f"l{slot}", PAYLOAD, consistency="linearizable", timeout=TIMEOUT_S
                ),
                "job": job,
            }

            async def repeat(operation, slot, times):
                for _ in range(times):
                    await operation(slot)

            while line := await asyncio.to_thread(sys.stdin.readline):
                name, count = line.split()
                in_flight = SLOW_IN_FLIGHT if name == "slow" else IN_FLIGHT
                if name == "slow":
                    await server.serve("slow", slow_echo, concurrency=in_flight, timeout=TIMEOUT_S)
                times = int(count) // in_flight
                await asyncio.gather(*(repeat(workloads[name], slot, times) for slot in range(in_flight)))
                print("done", flush=True)


asyncio.run(main(*sys.argv[1:]))
