"""Three etcd servers, asked over gRPC and over the HTTP gateway."""

import asyncio
import base64
import itertools
import os
from typing import Any

from three_nodes.http import Client
from three_nodes.load import Load, run
from three_nodes.trio import KEYS, START_S, VALUE, Trio, Unavailable, free_ports, program


def _field(number: int, content: bytes) -> bytes:
    """A bytes field of a protocol buffer; both numbers are below 128 here, or the length has two bytes."""
    size = len(content)
    length = bytes([size]) if size < 128 else bytes([size & 127 | 128, size >> 7])
    return bytes([number << 3 | 2]) + length + content


class Etcd(Trio):
    """etcd with its defaults: heartbeats of 100 ms, elections after 1 s."""

    name = "etcd"

    async def start(self) -> None:
        """Three servers of one cluster."""
        etcd = program("etcd", "apt-get install etcd-server")
        os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")  # else it logs each process that starts
        try:
            import grpc.aio  # noqa: F401 - the client
        except ImportError:
            raise Unavailable("grpcio is not installed: pip install grpcio") from None
        self._ports, peers = free_ports(3), free_ports(3)
        origin = "https://127.0.0.1" if self.is_secure else "http://127.0.0.1"
        cluster = ",".join(f"n{each}={origin}:{peers[each]}" for each in range(3))
        for each in range(3):
            url, peer = f"{origin}:{self._ports[each]}", f"{origin}:{peers[each]}"
            await self.spawn(
                etcd, "--name", f"n{each}", "--data-dir", str(self.folder / f"n{each}"), "--log-outputs", "stderr",
                "--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer,
                "--initial-advertise-peer-urls", peer, "--initial-cluster", cluster, "--logger", "zap",
                *self._tls_options(""), *self._tls_options("peer-"),
            )  # fmt: skip
        self._http = [Client(port, tls=self.tls) for port in self._ports]
        for client in self._http:
            self.stack.callback(client.close)
        async with asyncio.timeout(START_S):
            while not all([await self._try(each) for each in range(3)]):
                await asyncio.sleep(0.1)
        channel = self.channel(await self.leader())
        self._put: Any = channel.unary_unary("/etcdserverpb.KV/Put")
        self._range: Any = channel.unary_unary("/etcdserverpb.KV/Range")

    def _tls_options(self, side: str) -> tuple[str, ...]:
        if not self.is_secure:
            return ()
        own = self.credentials
        options = f"cert-file={own.cert}", f"key-file={own.key}", f"trusted-ca-file={own.ca}", "client-cert-auth"
        return tuple(f"--{side}{option}" for option in options)

    def channel(self, at: int) -> Any:
        """A new gRPC connection to a server, until the servers stop."""
        import grpc

        address, unshared = f"127.0.0.1:{self._ports[at]}", [("grpc.use_local_subchannel_pool", 1)]
        if self.is_secure:
            own = self.credentials
            shown = grpc.ssl_channel_credentials(own.ca.read_bytes(), own.key.read_bytes(), own.cert.read_bytes())
            channel = grpc.aio.secure_channel(address, shown, unshared)
        else:
            channel = grpc.aio.insecure_channel(address, unshared)
        self.stack.push_async_callback(channel.close)
        return channel

    async def operate(self, kind: str, number: int) -> None:
        """A Python program uses gRPC."""
        key = _field(1, b"k%d" % (number % KEYS))
        await (self._put(key + _field(2, VALUE.encode())) if kind == "write" else self._range(key))

    async def by_http(self, kind: str, in_flight: int, seconds: float) -> Load:
        """The gateway's JSON, where keys and values are base64."""
        client = self._http[await self.leader()]

        async def operation(number: int) -> None:
            key = base64.b64encode(b"k%d" % (number % KEYS)).decode()
            body = {"key": key} | ({"value": base64.b64encode(VALUE.encode()).decode()} if kind == "write" else {})
            status, _ = await client.ask("POST", f"/v3/kv/{'put' if kind == 'write' else 'range'}", body)
            assert status == 200, status

        return await run(operation, in_flight, seconds)

    async def leader(self) -> int:
        """By the ids that the servers tell."""
        own = []
        for client in self._http:
            _, answer = await client.ask("POST", "/v3/maintenance/status", {})
            own.append((answer["header"]["member_id"], answer["leader"]))
        return next(each for each in range(3) if own[each][0] == own[each][1])

    _numbers = itertools.count()

    async def write_once(self, at: int) -> bool:
        """A put."""
        body = {"key": "a2V5", "value": base64.b64encode(b"%d" % next(self._numbers)).decode()}
        status, _ = await self._http[at].ask("POST", "/v3/kv/put", body)
        return status == 200
