# nightly.py
import anyio

from mpreg_client import Client, LeaseLostError


async def write_report(client: Client, day: str) -> None:
    async with client.lock(f"reports/{day}") as lock:  # one holder at a time
        await client.request("store.write", {"day": day, "token": lock.token})


async def run_nightly(client: Client, day: str) -> None:
    while True:
        try:
            async with client.lead("nightly", ttl=5.0):  # waits until it is the leader
                await write_report(client, day)
                print(f"wrote the report of {day}")
                return
        except LeaseLostError:
            pass  # leadership was lost: campaign again


async def main(*hubs: str) -> None:
    async with Client(*hubs, name="nightly-1") as client:
        await run_nightly(client, "2026-12-24")


if __name__ == "__main__":
    anyio.run(main, "hub-1:8084", "hub-2:8084")
