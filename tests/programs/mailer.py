# mailer.py
import anyio

from mpreg_client import Client, until_stopped


async def send(to: str) -> None:
    print(f"a letter to {to}")


async def mailer(client: Client) -> None:
    async for job in client.queue("mail").work(within=30.0):
        try:
            await send(job.payload["to"])
        except OSError as error:
            await job.nak(delay=5.0, reason=str(error))  # try again in 5 seconds
        else:
            await job.ack()


async def main(*hubs: str) -> None:
    async with Client(*hubs, name="mailer-1") as client, anyio.create_task_group() as tasks:
        await client.queue("mail").put({"to": "ann"}, {"to": "bob"})
        tasks.start_soon(mailer, client)
        await until_stopped()  # the loop finishes its job, and ends


if __name__ == "__main__":
    anyio.run(main, "hub-1:8084", "hub-2:8084")
