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


async def echo(request):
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
                times = int(count) // IN_FLIGHT
                await asyncio.gather(*(repeat(workloads[name], slot, times) for slot in range(IN_FLIGHT)))
                print("done", flush=True)


asyncio.run(main(*sys.argv[1:]))
