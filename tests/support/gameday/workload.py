"""The programs of one region. They print a `Sample` for each operation.

    workload.py REGION KIND,... WORKER_REGION,... ADDRESS HUB...

Operations start at a fixed rate, whether or not the earlier ones have ended. So a gap measures the federation, and not
the timeout.
"""

import http.client
import itertools
import json
import os
import ssl
import sys
import threading
import time
from contextlib import closing, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from typing import NamedTuple

import anyio
import dns.exception
import dns.message
import dns.query
import dns.rcode

from mpreg_client import Client, tls_context
from mpreg_core import MpregError

RETRY_S, TIMEOUT_S, LOCK_TTL_S = 0.5, 3.0, 15.0
WEB_PORT = 9000
SERVING = ("us", "eu")
"""The regions with instances. The requests of the others always cross a link."""

ROUTED, DECIDED = ("request", "gateway", "dns"), ("lock", "job", "write", "regional")
PERIODS_S = dict.fromkeys(ROUTED, 0.5) | dict.fromkeys(DECIDED, 1.0)
NAMES = 20
"""Locks and keys in rotation, so that operations in flight do not wait for each other."""


class Sample(NamedTuple):
    """An operation that ended at `at_s`. The kind `worked` is a delivered job, and `held` is the long-lived lock."""

    at_s: float
    region: str
    kind: str
    result: str
    error: str


class Workload:
    def __init__(self, region, hubs, client):
        self.region, self.hubs, self.client = region, hubs, client
        self.tls = ssl.create_default_context()

    def report(self, kind, result="", error=""):
        print(json.dumps(Sample(time.monotonic(), self.region, kind, result, error)), flush=True)

    async def run(self, kinds, has_worker):
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.hold)
            if has_worker:
                tasks.start_soon(self.work, tasks)
            for kind in kinds:
                tasks.start_soon(self.repeat, tasks, kind)
                await anyio.sleep(1 / len(kinds))

    async def repeat(self, tasks, kind):
        for number in itertools.count():
            tasks.start_soon(self.sample, kind, number)
            await anyio.sleep(PERIODS_S[kind])

    async def sample(self, kind, number):
        try:
            with anyio.fail_after(TIMEOUT_S + 0.2):
                self.report(kind, await getattr(self, kind)(number))
        except* (MpregError, OSError, http.client.HTTPException, dns.exception.Timeout) as errors:
            self.report(kind, error=repr(errors.exceptions[0]))

    async def hold(self):
        while True:
            try:
                async with self.client.lock(f"held/{self.region}", ttl=LOCK_TTL_S):
                    self.report("held")
                    await anyio.sleep_forever()
            except* MpregError as errors:
                self.report("held", error=repr(errors.exceptions[0]))
            await anyio.sleep(RETRY_S)

    async def work(self, tasks):
        """One job at a time would not keep up between continents, where workers compete for the oldest job."""

        async def ack(job):
            with suppress(MpregError):
                await job.ack()

        while True:
            with suppress(MpregError):
                async for job in self.client.queue("jobs").work(within=10.0, ahead=32):
                    self.report("worked", job.payload)
                    tasks.start_soon(ack, job)
            await anyio.sleep(RETRY_S)

    async def request(self, number):
        return (await self.client.request("where", number, timeout=TIMEOUT_S, idempotent=True)).payload

    async def lock(self, number):
        async with self.client.lock(f"{self.region}/{number % NAMES}", timeout=TIMEOUT_S):
            pass

    async def job(self, number):
        await self.client.queue("jobs").put(name := f"{self.region}/{number}")
        return name

    async def write(self, number, scope="federation"):
        key = f"{scope}/{self.region}/{number % NAMES}"
        await self.client.state.put(key, number, consistency="linearizable", scope=scope)

    async def regional(self, number):
        await self.write(number, "region")

    async def gateway(self, number):
        return await self.at_two_hubs(self.get_by_gateway)

    async def dns(self, number):
        address = await self.at_two_hubs(resolve)
        return await in_thread(get, http.client.HTTPConnection(address, WEB_PORT, timeout=TIMEOUT_S), {})

    def get_by_gateway(self, hub):
        headers = {"host": "web.service.mpreg", "proxy-authorization": f"Bearer {token()}"}
        return get(http.client.HTTPSConnection(hub, 8090, timeout=2, context=self.tls), headers)

    async def at_two_hubs(self, call):
        with suppress(OSError, http.client.HTTPException, dns.exception.Timeout):
            return await in_thread(call, self.hubs[0])
        return await in_thread(call, self.hubs[1])


in_thread = partial(anyio.to_thread.run_sync, abandon_on_cancel=True)


def token():
    return Path(os.environ["MPREG_TOKEN_FILE"]).read_text()


def resolve(hub):
    response = dns.query.udp(dns.message.make_query("web.service.mpreg", "A"), hub, timeout=0.5, port=8600)
    if not response.answer:
        raise ConnectionError(f"{dns.rcode.to_text(response.rcode())} without an address")
    return response.answer[0][0].address


def get(connection, headers):
    with closing(connection):
        connection.request("GET", "/", headers=headers)
        response = connection.getresponse()
        text = response.read().decode()
    if response.status != 200:
        raise ConnectionError(f"{response.status} {text}")
    return text


def serve_web(region, address):
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"  # so the gateway keeps connections

        def do_GET(self):
            self.wfile.write(f"HTTP/1.1 200 OK\r\ncontent-length: {len(region)}\r\n\r\n{region}".encode())

    threading.Thread(target=ThreadingTCPServer((address, WEB_PORT), Handler).serve_forever, daemon=True).start()


async def main(region, kinds, workers, address, *hubs):
    async def where(request):
        return region

    tls = tls_context(os.environ["SSL_CERT_FILE"])
    connect = partial(Client, *(f"{hub}:8084" for hub in hubs), tls=tls, token=token)
    async with connect() as caller, connect() as server:
        if region in SERVING:
            serve_web(region, address)
            await server.serve("where", where)
        await Workload(region, hubs, caller).run(kinds.split(","), region in workers.split(","))


if __name__ == "__main__":
    anyio.run(main, *sys.argv[1:])
